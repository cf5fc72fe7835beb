# The processes of the project's containers: db, web or intruder.
service=$1

# Creates /records/SERVICE-connected if db accepts a connection. It uses db's last known address, because names may not resolve during a boot.
probe() {
	read -r address </records/address
	if nc -w 1 "$address" 5432 -e true; then
		touch "/records/$service-connected"
		sync
	fi
	: >"/records/$service-probed-$address"
}

track_address() {
	while :; do
		address=$(nslookup -type=a db. | sed -n '/^Name:/{n;s/^Address: *//p;q;}')
		if [ -n "$address" ] && [ "$address" != "$(cat /records/address)" ]; then
			echo "$address" >/records/address
			sync
		fi
		sleep 10
	done
}

mkdir -p /www/cgi-bin
case $service in
db)
	echo rows >/www/index.html
	exec httpd -f -p 5432 -h /www
	;;
web)
	while sleep 3; do [ -e /records/web-connected ] || probe; done &
	printf '#!/bin/sh\necho Content-Type: text/plain\necho\nexec timeout 10 wget -qO- http://db:5432/\n' >/www/cgi-bin/query
	chmod +x /www/cgi-bin/query
	exec httpd -f -p 8080 -h /www
	;;
intruder)
	track_address &
	while :; do
		probe 2>/dev/null
		sleep 0.5
	done
	;;
esac
