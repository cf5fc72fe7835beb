# The processes of the project's containers: db, web or intruder.
service=$1

# Creates /records/SERVICE-connected if db accepts a connection. It uses stored addresses, because names may not resolve during a boot.
probe() {
	for file in /records/targets/*; do
		[ ! -e "$file" ] || probe_address "${file##*/}" 2>/dev/null &
	done
	wait
}

probe_address() {
	if nc -w 1 "$1" 5432 -e true; then
		echo "$1" >"/records/$service-connected"
		sync
	fi
	: >"/records/$service-probed-$1"
}

# After a boot, db can have the former address of the intruder beside it.
collect_targets() {
	while :; do
		for address in $({ nslookup -type=a db.; nslookup -type=a intruder.; } | sed -n '/^Name:/{n;s/^Address: *//p;}'); do
			[ -e "/records/targets/$address" ] || { : >"/records/targets/$address" && sync; }
		done
		sleep 15
	done
}

mkdir -p /www/cgi-bin /records/targets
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
	(collect_targets &) # in a subshell, or probe would wait for it
	while :; do
		probe
		sleep "$PROBE_PAUSE"
	done
	;;
esac
