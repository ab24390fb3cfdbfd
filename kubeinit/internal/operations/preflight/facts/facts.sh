# Says what the host is, one fact per line: a key, a tab, a value. Changes nothing.
# The braces have the shell read all of it before a command can read its rest.
{
LC_ALL=C
PATH=$PATH:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin
export LC_ALL PATH
# Every program costs a busy host more than what it does, so one awk at the end writes the keys. A line that begins
# with byte 1 names the key of those that follow, byte 2 of the first that follows, byte 3 also what begins its value.
say() { printf '\n\001%s\n%s\n' "$1" "$2"; }
each() { printf '\n\001%s\n' "$1"; shift; "$@" 2>/dev/null; }
first() { printf '\n\002%s\n' "$1"; shift; "$@" 2>/dev/null; }
line() { v=; { IFS= read -r v <"$2"; } 2>/dev/null; [ -z "$v" ] || say "$1" "$v"; }
have() { command -v "$1" >/dev/null 2>&1; }

say facts 1
line hostname /proc/sys/kernel/hostname
first kernel uname -r
first arch uname -m
each os grep -E '^(ID|ID_LIKE|VERSION_ID|PRETTY_NAME)=' /etc/os-release
line pid1 /proc/1/comm
# The last mount is the one that is seen. stat -f would say so too, but not that of every coreutils.
first cgroup awk '$5 == "/sys/fs/cgroup" { for (i = 6; i < NF; i++) if ($i == "-") { type = $(i + 1); break } } END { print type }' /proc/self/mountinfo
line cgroupv2 /sys/fs/cgroup/cgroup.controllers
each cgroupv1 awk '!/^#/ && $2 != 0 && $4 == 1 { print $1 }' /proc/cgroups
each swap awk 'NR > 1 { print $1, $3 }' /proc/swaps
# Swap that the next boot turns on. systemd names the unit of an fstab line after the path of its device.
awk '$1 !~ /^#/ && $3 == "swap" && $4 !~ /(^|,)noauto(,|$)/ { print $1 }' /etc/fstab 2>/dev/null | head -n 100 | while read -r d; do
	case $d in
	/*) p=$d ;;
	*) p=/dev/disk/by-$(echo "${d%%=*}" | tr A-Z a-z)/$(echo "${d#*=}" | tr -d '"') ;;
	esac
	[ "$(readlink "/etc/systemd/system/$(systemd-escape --path --suffix=swap "$p" 2>/dev/null)")" = /dev/null ] || say swapboot "$d"
done
for f in /boot/firmware/cmdline.txt /boot/cmdline.txt /etc/default/grub; do
	[ -f $f ] && say boot $f && break
done
each memory grep -E '^Mem(Total|Available):' /proc/meminfo
first cpus nproc
dir=/var/lib
set -- $dir
for d in $dir/etcd $dir/containerd $dir/kubelet; do
	[ -d $d ] && set -- "$@" $d
done
# One line for each of them, in their order.
df -Pk "$@" 2>/dev/null | awk -v dirs="$*" '
	NR == 2 { top = $6; printf "\n\001disk\n%s %s\n", $2, $4 }
	NR > 2 && $6 != top { split(dirs, d, " "); printf "\n\001filesystem\n%s %s %s\n", d[NR - 1], $2, $4 }'
each address ip -o address show
each link ip -o link show
each route ip -4 route show table main
each route6 ip -6 route show table main
# Interfaces that learn routes from routers, and must go on when the host forwards.
on=
{ read -r on </proc/sys/net/ipv6/conf/all/forwarding; } 2>/dev/null
for f in /proc/sys/net/ipv6/conf/*/accept_ra; do
	i=${f%/accept_ra}
	i=${i##*/}
	case $i in all | default | lo | '*') continue ;; esac
	v=
	{ read -r v <"$f"; } 2>/dev/null
	[ "$v" = 0 ] && continue
	if { [ "$on" = 0 ] && [ -e "/sys/class/net/$i/device" ]; } || ip -6 route show proto ra dev "$i" 2>/dev/null | grep -q . ||
		grep -qsF ".conf.$(echo "$i" | tr . /).accept_ra " /etc/sysctl.d/zz-kubeinit-advertisements.conf; then
		say hears "$i"
	fi
done
line forward /proc/sys/net/ipv4/ip_forward
grep -qsx keepalived /proc/[0-9]*/comm && say vrrp keepalived
line machineid /etc/machine-id
line uuid /sys/class/dmi/id/product_uuid
each resolv grep -E '^[[:space:]]*nameserver[[:space:]]' /etc/resolv.conf
each upstream grep -E '^[[:space:]]*nameserver[[:space:]]' /run/systemd/resolve/resolv.conf
if have ss; then each listen ss -Htlnp; else say missing ss; fi
nft=no
if have nft; then
	chains=$(nft list chains 2>/dev/null) && nft=yes
	say nft "$chains"
	# The base chains of other programs, and the chains in which ufw and firewalld keep the administrator's forward rules.
	printf '%s\n' "$chains" | awk '$1 == "table" { f = $2; t = $3 } $1 == "chain" { c = $2 }
		t !~ /^(kube|planetmesh)/ && /type filter hook (forward|input)/ || $1 == "chain" && c ~ /^(ufw6?-user-forward|filter_FWD_policy_kubeinit_allow)$/ { print f, t, c }' |
		while read -r f t c; do each nftdrop nft list chain "$f" "$t" "$c"; done
	say nftrun $nft
fi
each nftkept awk '$1 == "table" { print $2, $3 }' /etc/nftables.conf
for f in /etc/iptables/rules.v4 /etc/iptables/rules.v6 /etc/sysconfig/iptables /etc/sysconfig/ip6tables; do
	[ -s $f ] && say iptableskept $f
done
if grep -qsx filter /proc/net/ip_tables_names && have iptables-legacy; then
	each legacy sh -c 'iptables-legacy -w -S | grep -E "^-[PA] (INPUT|FORWARD|ufw-user-forward) "'
fi
for p in bridge host-local loopback portmap; do
	[ -x /opt/cni/bin/$p ] || say noplugin $p
done
line selinux /sys/fs/selinux/enforce
grep -qs manage_etc_hosts /etc/hosts && ! grep -qs 'written by kubeinit' /etc/cloud/templates/hosts.*.tmpl && say cloudinit hosts
# Only whether there is a proxy: its address may contain a password.
if grep -Eqsi '^(export +)?https_proxy=["'\'']?[a-z0-9]' /etc/environment; then
	systemctl cat containerd.service 2>/dev/null | grep -Eqi '^Environment(File=|=.*https_proxy=)' || say proxy unused
fi
# The configuration with which containerd starts next, with its imports and defaults. Most of it stays here: it may have passwords.
if have containerd; then
	file=$(systemctl show -p ExecStart containerd.service 2>/dev/null | sed -nE 's/.* (--config[ =]|-c )([^ ;]+).*/\2/p')
	if config=$(timeout 60 containerd ${file:+--config "$file"} config dump 2>&1); then
		values() { printf '%s\n' "$config" | sed -nE "s/^[[:space:]]*$1 *= *//p" | tr -d "][\"'" | tr , ' '; }
		values SystemdCgroup | grep -q true || say cgroupfs containerd
		values disabled_plugins | grep -qw cri && say cri disabled
		for d in $(values 'bin_dirs?'); do
			say cnibin "$d"
			[ -x "$d/bridge" ] && [ -x "$d/host-local" ] && [ -x "$d/loopback" ] && [ -x "$d/portmap" ] && say cniplugins found
		done
		for d in $(values conf_dir); do say cniconf "$d"; done
	elif [ $? != 124 ]; then
		say containerderror "$(printf '%s\n' "$config" | tail -n 1 | cut -c1-300)"
	fi
fi
for p in containerd runc kubelet kubeadm kubectl conntrack ethtool losetup mount cp; do
	have $p || continue
	printf '\n\003version\t%s \n' $p
	case $p in
	kubeadm) kubeadm version -o short ;;
	kubectl) kubectl version --client ;;
	*) $p --version ;;
	esac 2>/dev/null
done
for m in overlay br_netfilter nf_tables nf_conntrack nft_queue; do
	state=missing
	if [ -d /sys/module/$m ]; then
		state=present
	elif [ $m = overlay ] && grep -qw overlay /proc/filesystems; then
		state=present
	elif [ $m = br_netfilter ] && [ -e /proc/sys/net/bridge/bridge-nf-call-iptables ]; then
		state=present
	elif [ $m = nf_conntrack ] && [ -e /proc/sys/net/netfilter/nf_conntrack_max ]; then
		state=present
	elif [ $m = nf_tables ] && [ $nft = yes ]; then
		state=present
	elif have modprobe && modprobe -nq $m 2>/dev/null; then
		state=loadable
	fi
	say module "$m $state"
done
if have systemctl; then
	units="containerd kubelet meshd systemd-resolved dphys-swapfile zramswap zram-config firewalld ufw systemd-timesyncd chrony chronyd ntp ntpd ntpsec openntpd"
	set --
	for u in $units; do set -- "$@" $u.service; done
	# A paragraph for each, in their order: an alias has the name of another one in it.
	systemctl show -p ActiveState -p UnitFileState "$@" 2>/dev/null | awk -v units="$units" '
		BEGIN { RS = ""; FS = "\n"; split(units, u, " ") }
		{
			a = e = "unknown"
			for (i = 1; i <= NF; i++) {
				if ($i ~ /^ActiveState=./) a = substr($i, 13)
				if ($i ~ /^UnitFileState=./) e = substr($i, 15)
			}
			printf "\n\001unit\n%s %s %s\n", u[NR], a, e
		}'
	systemctl list-units --type=swap --state=active --plain --no-legend 2>/dev/null | head -n 100 |
		while read -r u rest; do say swapunit "$u $(systemctl show -p FragmentPath --value "$u" 2>/dev/null)"; done
fi
grep -qs '^ENABLED=yes' /etc/ufw/ufw.conf && have ufw && say ufw enabled
for f in /etc/kubernetes/*.conf /etc/kubernetes/manifests/* /etc/kubernetes/pki /var/lib/etcd/member /var/lib/kubelet/config.yaml /var/lib/kubelet/kubeadm-flags.env /etc/cni/net.d/*; do
	[ -e "$f" ] && say leftover "$f"
done
[ -e /var/lib/kubeinit/journal.jsonl ] && say ours journal
grep -qs '"name":"kubeadm [ij]' /var/lib/kubeinit/journal.jsonl && say member journal
if have meshd; then
	j=$(timeout 5 meshd status --json 2>/dev/null | tr -d '\n\t' | head -c 1000000)
	[ -n "$j" ] && say mesh "$j"
	each routeset sh -c 'timeout 5 meshd routeset list --json | grep -o "kubeinit-[a-z0-9-]*"'
fi
say end 1
} </dev/null | awk '
	function put(text) { if ((room -= length(text) + 1) > 0) print begin text }
	function pending() { if (kind == 3) print begin }
	/^[\001-\003]/ {
		pending()
		kind = index("\001\002\003", substr($0, 1, 1))
		begin = substr($0, 2) (kind == 3 ? "" : "\t")
		room = kind == 1 ? 1100000 : 400
		next
	}
	$0 != "" && kind { put(kind == 1 ? $0 : substr($0, 1, 390)); if (kind > 1) kind = 0 }
	END { pending() }'
