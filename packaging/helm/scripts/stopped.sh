# What the scripts share that change the files of a stopped server.
# shellcheck shell=bash source-path=SCRIPTDIR
source "${0%/*}/common.sh"

[ -e "$volume_held" ] || fail "a server may use this volume: set maintenance=true, and run this in the volume's own pod"

refuse() { fail "$*. Nothing was changed"; }

# check <rdb | aof> <argument ...>
check() { "$(command -v "valkey-check-$1" || echo "redis-check-$1")" "${@:2}"; }

# need_sound_rdb <file> <what to call it>
need_sound_rdb() {
    local report
    # An RDB file ends with the byte ff and a checksum. On a file that was cut short, the check may never end.
    [[ $(tail -c 9 "$1" | od -An -tx1) = ' ff '* ]] || refuse "$2 was cut short, or is no RDB file"
    report=$(check rdb "$1" 2>&1) || refuse "$report"$'\n'"$2 is damaged, or too new for this server"
}
