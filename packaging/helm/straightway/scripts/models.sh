# shellcheck shell=sh
# Keeps the models of the folder $1 if this is the first pod. Each file has the arguments of one `warm`, one on each line, and is
# named by their hash. The script never fails, because that would take the pod out of the Service.

# The shell runs a trap during `wait`, but not during other commands.
interruptibly() {
    "$@" &
    wait $!
}

keep() {
    file=$1
    set --
    while IFS= read -r argument; do
        set -- "$@" "$argument"
    done <"$file"
    interruptibly straightway warm --url http://127.0.0.1:8080 --keep forever "$@"
}

trap 'exit 0' TERM
case $POD_NAME in
*-0) ;;
*) interruptibly sleep infinity ;;
esac
until monitor 127.0.0.1 health/ready >/dev/null; do
    interruptibly sleep 2
done
kept=
pause=5
while :; do
    has_failed=false
    kept_before=$kept
    kept=
    for model in "$1"/*; do
        [ -e "$model" ] || continue
        if [ "${kept_before#*"$model"}" != "$kept_before" ] || keep "$model"; then
            kept="$kept $model"
        else
            has_failed=true
        fi
    done
    if $has_failed; then
        pause=$((pause < 150 ? pause * 2 : 300))
        echo "trying the failed models again in $pause seconds"
    else
        pause=5
    fi
    interruptibly sleep "$pause"
done
