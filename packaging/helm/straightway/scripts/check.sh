# shellcheck shell=sh
# Fails if the revision has wrong settings or would drop members. The arguments are the pods that it does not run as members.

straightway check /etc/straightway/config/straightway.toml || exit
if ! command -v bash >/dev/null; then
    echo "error: the image has no bash, with which the chart asks the pods. Add it to the image" >&2
    exit 1
fi
for pod; do
    if [ "$(role "$pod")" = member ]; then
        echo "error: ${pod%%.*} is a member of the cluster, but not with the replicaCount of this revision." \
            "Keep the present replicaCount, or first run 'straightway cluster remove'. A cluster cannot become a single node." \
            "If this was a rollback, end it with 'helm rollback' to the revision that still runs" >&2
        exit 1
    fi
done
