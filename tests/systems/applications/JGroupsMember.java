import com.sun.net.httpserver.HttpServer;
import java.net.InetSocketAddress;
import java.util.Arrays;
import org.jgroups.JChannel;
import org.jgroups.Message;
import org.jgroups.ReceiverAdapter;

/** A member with the library's default stack. PUT multicasts a JSON value; GET has the view and the last value. */
public class JGroupsMember {
    static volatile String value = "null";

    public static void main(String[] arguments) throws Exception {
        var channel = new JChannel();
        channel.setReceiver(new ReceiverAdapter() {
            public void receive(Message message) {
                value = new String(message.getBuffer());
            }
        });
        channel.connect("cluster");

        var server = HttpServer.create(new InetSocketAddress(8080), 0);
        server.createContext("/", exchange -> {
            if (exchange.getRequestMethod().equals("PUT")) {
                try {
                    channel.send(new Message(null, null, exchange.getRequestBody().readAllBytes()));
                } catch (Exception error) {
                    throw new java.io.IOException(error);
                }
            }
            var members = channel.getView().getMembers().toArray(); // this old Vector's stream() is empty
            var names = Arrays.stream(members).map(member -> "\"" + member + "\"").toList();
            var body = "{\"members\": %s, \"value\": %s}".formatted(names, value).getBytes();
            exchange.sendResponseHeaders(200, body.length);
            exchange.getResponseBody().write(body);
            exchange.close();
        });
        server.start();
    }
}
