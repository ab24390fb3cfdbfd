#!/bin/sh
# Fills the directory root, which the studies use as their image, with programs of this machine and their libraries.
# On Debian: apt-get install busybox-static etcd-server serf
set -eu
cd "${1:-$(dirname "$0")}"
mkdir root root/bin root/tmp
chmod 1777 root/tmp
for program in busybox etcd serf; do
	cp "$(command -v $program)" root/bin/
	ldd "root/bin/$program" 2>/dev/null | grep -o '/[^ ]*' | xargs -r cp --parents -L -t root
done
for applet in $(busybox --list); do
	[ -e "root/bin/$applet" ] || ln -s busybox "root/bin/$applet"
done
