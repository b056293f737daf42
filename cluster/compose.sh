#!/bin/sh
# Operations on the cluster of docker-compose.yml. docs/deployment.md is the guide.
# Run it where you run Compose. It follows .env, override files and the COMPOSE_* variables.
set -eu

usage() {
    cat <<END
usage: $0 scale 3|5                    run this many nodes
       $0 recover                      stop all nodes, and show what each log has
       $0 recover NODE --yes           continue from NODE's log; this can lose writes
       $0 restore SOURCE [OPTION]...   replace all data; options as for replog backup restore
       $0 unlock                       abandon an unfinished recovery or restore; empty nodes can then found a cluster
END
}

three="node1 node2 node3"
five="$three node4 node5"
data=/var/lib/replog

program="docker compose"
$program version >/dev/null 2>&1 || program=docker-compose

compose() { $program --profile five "$@" </dev/null; }
offline() { compose run --rm --no-deps -T "$@"; } # NODE ARGUMENT...: replog on that node's volume
with_keys() { compose run --rm -T certificates "cd /store/certificates; $1"; } # SCRIPT

# Halfway through a procedure, empty nodes would found a new cluster, and old ones would continue the former one.
# Without its key a node cannot start, whichever command starts its container.
lock() {
    remedy="correct the cause and repeat the command; until then, the nodes cannot start"
    with_keys 'for key in node*/tls.key; do [ ! -e $key ] || mv $key $key.locked; done'
    locked=yes
    compose stop $five
}

unlock() { # NODE, or a pattern
    [ -z "$locked" ] ||
        with_keys "for key in $1/tls.key.locked; do [ ! -e \$key ] || mv \$key \${key%.locked}; done"
}

start() { # NODE
    unlock "$1"
    compose up --detach --no-deps --no-recreate "$1"
}

record_size() { # 3|5, for compose-sizes.yml. The last line wins, so the user's file is never rewritten.
    recorded=$(sed -n 's/^REPLOG_NODES=//p' .env 2>/dev/null | tail -n 1)
    [ "${recorded:-3}" = "$1" ] || printf '\nREPLOG_NODES=%s\n' "$1" >>.env ||
        echo "$0: cannot write .env; set REPLOG_NODES=$1 for Compose yourself" >&2
}

fail() {
    echo "$0: $1" >&2
    exit 1
}

# What to do if the script ends here. The last output may be that of `replog reset`, which says to start the node.
remedy=
trap '[ -z "$remedy" ] || echo "$0: unfinished: $remedy" >&2' EXIT
trap 'exit 1' HUP INT TERM

find_contact() { # sets $contact to a running node that knows a leader
    for contact in $five; do
        if compose exec -T "$contact" replog status >/dev/null 2>&1; then return 0; fi
    done
    return 1
}

wait_for_voter() { # NODE
    echo "Waiting until $1 is a voter. If that stalls, see: $program logs $1"
    until compose exec -T "$1" sh -c 'python3 /opt/replog/healthcheck.py && replog member list --json' 2>/dev/null |
        grep -q "\"voters\":\[[^]]*\"$1\""; do
        sleep 1
    done
}

# Empty nodes start one at a time, and only as members, so that they cannot found another cluster.
set_members() { # NODE...
    members=$(for node; do printf '%s=%s:7000,' "$node" "$node"; done)
    compose exec -T "$contact" replog member set "${members%,}"
    record_size $#
    for node; do
        start "$node"
        wait_for_voter "$node"
    done
    unlock 'node*'
}

reset_all_but() { # NODE
    for node in $five; do
        [ "$node" = "$1" ] || offline "$node" reset $data --yes
    done
}

continue_from() { # NODE: the only one with data
    contact=$1
    start "$contact"
    wait_for_voter "$contact"
    extra=$(compose ps --all --quiet node4 node5)
    if [ -n "$extra" ]; then set -- $five; else set -- $three; fi
    remedy="$contact has the data; add the others with: $0 scale $#"
    set_members "$@"
    remedy=
}

# A host directory survives `down --volumes`, and a node of a former cluster would fence this one.
check_new_nodes() {
    listed=$(compose exec -T "$contact" replog member list --json)
    for node in node4 node5; do
        printf '%s\n' "$listed" | grep -Eq "\"(voters|learners)\":\[[^]]*\"$node\"" ||
            offline --entrypoint test $node ! -e $data/hard_state ||
            fail "$node is not a member, but its volume is not known to be empty; nothing was changed.
To move the data of node4 and node5 aside, run: $0 scale 3"
    done
}

scale() {
    find_contact || fail "no running node knows a leader; nothing was changed"
    locked=$(with_keys 'find . -name tls.key.locked')
    if [ "$1" = 5 ]; then
        check_new_nodes
        [ -n "$locked" ] || compose run --rm -T certificates
        set_members $five
    else
        set_members $three
        compose rm --stop --force node4 node5
        for node in node4 node5; do offline $node reset $data --yes; done
    fi
}

stop_for_recovery() {
    if find_contact; then fail "the cluster has a leader; to recover it anyway, stop all nodes first"; fi
    compose stop $five
}

restore() {
    for option; do
        case ${option%%=*} in --data-dir | --node-id | --cluster-id | --initial-members)
            fail "${option%%=*} is not allowed: the target is always this cluster; nothing was changed" ;;
        esac
    done
    offline node1 backup restore "$@" --dry-run
    for option; do
        case $option in --dry-run | --help | -h) exit ;; esac
    done
    lock
    reset_all_but none
    offline node1 backup restore "$@" --initial-members node1=node1:7000
    continue_from node1
}

case "$*" in
"scale "[35]) scale "$2" ;;
recover)
    stop_for_recovery
    for node in $five; do
        echo "== $node"
        offline "$node" recover $data || true # it may be empty
    done
    exit
    ;;
"recover node"[1-5]" --yes")
    stop_for_recovery
    offline "$2" recover $data >/dev/null # naming an empty node locks nothing
    lock
    offline "$2" recover $data --yes
    reset_all_but "$2"
    continue_from "$2"
    ;;
"restore "?*)
    shift
    restore "$@"
    ;;
unlock)
    locked=yes
    unlock 'node*'
    exit
    ;;
-h | --help)
    usage
    exit
    ;;
*)
    usage >&2
    exit 2
    ;;
esac
compose exec -T node1 replog status
