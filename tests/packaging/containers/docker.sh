# Starts Docker, with the image `coord`. Runs after isolate.sh.

dockerd --containerd /run/containerd/containerd.sock --iptables=false --exec-opt native.cgroupdriver=cgroupfs > dockerd.log 2>&1 &
eventually docker version
docker load --input "$IMAGES/coord.tar"
