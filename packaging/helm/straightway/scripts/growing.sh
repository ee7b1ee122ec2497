# shellcheck shell=sh
# The readiness probe while a single node becomes a cluster. The arguments are all pods.
#
# Kubernetes replaces the first pod only when the new ones are ready, but they cannot form a cluster without it. So they count as
# ready once all of them run. If one cannot start, the single node stays the Service's only endpoint.

monitor 127.0.0.1 health/ready && exit
[ "$(role "$1")" = single ] || exit
monitor "$1" health/ready || exit
shift
for pod; do
    monitor "$pod" health/live || exit
done
