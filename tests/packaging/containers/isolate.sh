# Prepares new namespaces for a container engine, so that the engine changes nothing on the real machine.
# host.py runs this file and then docker.sh or kubernetes.sh, as process 1.

[ $$ = 1 ] || { echo "isolate.sh must run in new namespaces: use .ci/long containers" >&2; exit 1; }

# Repeat a command until it succeeds, for up to 120 attempts.
eventually() {
    for _ in $(seq 120); do
        "$@" && return
        sleep 1
    done
    return 1
}

for directory in /run /var/lib /var/log; do
    mount -t tmpfs -o mode=755 tmpfs $directory
done
mkdir /run/etc-changes /run/etc-work
mount -t overlay -o lowerdir=/etc,upperdir=/run/etc-changes,workdir=/run/etc-work overlay /etc
rm -rf /etc/cni /etc/containerd /etc/docker /etc/kubernetes /etc/hosts /etc/resolv.conf
echo "127.0.0.1 localhost" > /etc/hosts
echo "nameserver 10.0.0.1" > /etc/resolv.conf

# All namespaces share these kernel settings and the cgroups.
for directory in /proc/sys/kernel /proc/sys/vm; do
    mount --bind -o ro $directory $directory
done
for directory in $(findmnt --list --noheadings --output TARGET --submounts /sys/fs/cgroup); do
    mount -o remount,bind,ro "$directory"
done
mount --make-rshared /

# runc tolerates read-only cgroups in rootless mode, if the container's configuration names no cgroup.
mkdir /run/bin
cat > /run/bin/runc <<END
#!/bin/sh
[ ! -f config.json ] || sed -i 's/"cgroupsPath":"[^"]*"/"cgroupsPath":""/' config.json
exec "$(command -v runc)" --rootless=true "\$@"
END
chmod +x /run/bin/runc
PATH=/run/bin:$PATH

hostname node
ip link set lo up
ip link add name uplink up type bridge
ip address add 10.0.0.1/24 dev uplink
ip route add default via 10.0.0.254

cat > /run/containerd.toml <<END
version = 2
disabled_plugins = ["io.containerd.internal.v1.opt"]  # it writes to /opt
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "pause:latest"
disable_apparmor = true
disable_cgroup = true
restrict_oom_score_adj = true
cni.bin_dir = "/usr/lib/cni"
END
containerd --config /run/containerd.toml > containerd.log 2>&1 &
eventually ctr version
