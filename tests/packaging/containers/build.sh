#!/bin/sh
# Builds the images coord.tar and pause.tar without a registry. As root, in the repository's root: build.sh DIRECTORY
set -eu
output=$1
work=$(mktemp -d)
trap 'rm -rf --one-file-system "$work"' EXIT
export BUILDAH_ISOLATION=chroot BUILDAH_FORMAT=docker  # the OCI format has no health check

buildah() { command buildah --root "$work/storage" --runroot "$work/run" --storage-driver vfs "$@"; }

# Debian's minimal system with conda-forge's Python, without bytecode, takes the place of the base image.
unshare --mount debootstrap --variant=minbase trixie "$work/base" >/dev/null
rm "$work"/base/var/cache/apt/archives/*.deb
micromamba create --quiet --yes --prefix "$work/base/opt/python" --relocate-prefix /opt/python --no-pyc \
    --channel conda-forge python=3.15 >/dev/null
find "$work/base/opt/python" -name '*.pyc' -delete
ln -s /opt/python/bin/python3 "$work/base/usr/local/bin/python3"
base=$(buildah from scratch)
buildah add --quiet "$base" "$work/base" /
buildah config --env PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin "$base"
# pip and uv trust this machine's CAs during the build, as they must behind some proxies.
buildah config --env SSL_CERT_FILE=/run/ca.pem --env PIP_CERT=/run/ca.pem --env DEBIAN_FRONTEND=noninteractive "$base"
buildah commit --quiet "$base" docker.io/library/python:3.15-slim-trixie

# buildah's default limits are higher than some machines allow.
buildah build --quiet --pull=never --ulimit nofile=4096:4096 --ulimit nproc=4096:4096 \
    --volume "${SSL_CERT_FILE:-/etc/ssl/certs/ca-certificates.crt}:/run/ca.pem:ro" \
    -f coord/packaging/Dockerfile -t coord .

mkdir -p "$output"
rm -f "$output/coord.tar" "$output/pause.tar"
buildah push --quiet coord "docker-archive:$output/coord.tar:coord:latest"

# Kubernetes needs an image whose process holds the namespaces of a pod.
buildah config --entrypoint '["sleep", "infinity"]' "$base"
buildah commit --quiet "$base" "docker-archive:$output/pause.tar:pause:latest"
