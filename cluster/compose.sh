#!/bin/sh
# Operations on the cluster of docker-compose.yml. docs/compose.md and docs/deployment.md are the guides.
# Run it where you run Compose. It follows .env, override files and the COMPOSE_* variables.
set -eu

usage() {
    cat <<END
usage: $0 setup [NAME]                 give this checkout its own project, images and backup directory
       $0 upgrade [OPTION]...          deploy new code and settings, one node at a time
           --no-build                  use the image as it is
           --no-check                  deploy even if replog check rejects the application
       $0 page                         open the status page for a browser on this machine
       $0 keygen FILE                  write a new private backup key to FILE, and print its public key
       $0 scale 3|5                    run this many nodes
       $0 recover                      stop all nodes, and show what each log has
       $0 recover NODE --yes           continue from NODE's log; this can lose writes
       $0 backup list|log ARGUMENT...  run replog backup list or log, with --identity files from this machine
       $0 restore SOURCE [OPTION]...   replace all data; options as for replog backup restore
           --no-check                  do not first try whether your code can replay the backup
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
    if [ -n "$locked" ]; then # the former container may have the code that the user is undoing
        compose up --detach --no-deps "$1"
    else
        compose up --detach --no-deps --no-recreate "$1"
    fi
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

remedy= # what to do if the script ends here
unchecked= # the name of an image that has been built but not checked; $checked is the id that it had before
finish() {
    [ -z "$unchecked" ] || docker tag "$checked" "$unchecked" || true # the next `up` would deploy it to all nodes
    [ -z "$remedy" ] || echo "$0: unfinished: $remedy" >&2
}
trap finish EXIT
trap 'exit 1' HUP INT TERM

setting() { # NAME: its value in the shell, or else in .env
    printenv "$1" || sed -En "s/^ *(export +)?$1 *= *[\"']?([^\"'[:space:]]*).*/\2/p" .env 2>/dev/null | tail -n 1
}

# Compose names a project after its directory, so all clones called `replog` would share containers and volumes.
project_name() {
    name=$(setting COMPOSE_PROJECT_NAME)
    [ -n "$name" ] || name=$(compose config | sed -n 's/^name: //p' | tr -d '"') # Compose 1 prints none
    [ -n "$name" ] || name=$(basename "$(pwd -P)" | tr A-Z a-z | tr -cd a-z0-9_-)
    echo "$name"
}

marker='# The project of the checkout '
marked_checkout() { sed -n "s/^$marker//p" .env 2>/dev/null | tail -n 1; }
is_here() { [ "$1" -ef . ] || [ "$1" -ef "$(dirname "$0")/.." ]; } # DIRECTORY

is_named_here() { # a name in a .env that was copied from another checkout does not count
    [ -z "${COMPOSE_PROJECT_NAME:-}" ] || return 0
    marked=$(marked_checkout)
    [ -n "$(setting COMPOSE_PROJECT_NAME)" ] && is_here "${marked:-.}"
}

find_owner() { # sets $owner to the checkout that has created the project's containers, if that still exists
    owner=$(compose ps --all --quiet $three | head -n 1)
    [ -z "$owner" ] ||
        owner=$(docker inspect --format '{{index .Config.Labels "com.docker.compose.project.working_dir"}}' "$owner")
    [ -d "$owner" ] || owner=
}

check_owner() {
    if is_named_here; then return; fi
    find_owner
    is_here "${owner:-.}" || fail "this project belongs to the checkout $owner; nothing was changed.
For a separate cluster, run \`$0 setup\`. To operate that one from here, pass its project's name to that command."
}

has_volumes() { printf '%s\n' "$volumes" | grep -Eqx "$1_(authority|backups|node[1-5])"; } # PROJECT

record_default() { # VARIABLE VALUE FORMER_DEFAULT
    case $(setting "$1") in "" | "$3") echo "$1=$2" ;; esac
}

setup() { # NAME, or nothing
    [ -e docker-compose.yml ] || fail "run this in the directory of docker-compose.yml"
    volumes=$(docker volume ls --quiet)
    current=$(project_name)
    find_owner
    if [ -n "$1" ]; then
        project=$1
        printf '%s\n' "$1" | LC_ALL=C grep -Eqx '[a-z0-9]+([_-][a-z0-9]+)*' || [ "$1" = "$current" ] ||
            fail "invalid project name $1: use lowercase letters and digits, joined by - or _"
        [ "${COMPOSE_PROJECT_NAME:-$1}" = "$1" ] || fail "COMPOSE_PROJECT_NAME in the shell overrides $1; unset it"
    elif is_named_here || is_here "$owner"; then
        project=$current
    elif [ -z "$owner" ] && has_volumes "$current"; then
        fail "the project $current has volumes, and nothing shows whose they are; nothing was changed.
If they are this checkout's, run \`$0 setup $current\`. For a separate cluster, pass another name."
    else
        project=replog-$(od -An -N4 -tx1 /dev/urandom | tr -d ' \n')
    fi
    if [ "$project" != "$current" ] || ! is_here "$(marked_checkout)"; then
        lines=$(
            printf '\n%s\n' "$marker$(pwd -P)"
            echo "COMPOSE_PROJECT_NAME=$project"
            if ! has_volumes "$project"; then # an existing cluster keeps its images and its backups
                record_default REPLOG_IMAGE "$project-node" "$current-node"
                record_default REPLOG_PATRONI_IMAGE "$project-patroni" "$current-patroni"
                record_default REPLOG_BACKUP_VOLUME ./backups ""
            fi
        )
        printf '%s\n' "$lines" >>.env
    fi
    echo "This checkout's project is $project. Keep .env, which records that."
    [ -n "$(setting REPLOG_BACKUP_VOLUME)" ] ||
        echo "$0: warning: \`down --volumes\` deletes this cluster's /backups; docs/deployment.md shows how to move them" >&2
}

find_contact() { # sets $contact to a running node that knows a leader
    for contact in $five; do
        if compose exec -T "$contact" replog status >/dev/null 2>&1; then return 0; fi
    done
    return 1
}

is_ready() { compose exec -T "$1" python3 /opt/replog/healthcheck.py >/dev/null 2>&1; } # NODE

is_voter() { # NODE
    compose exec -T "$1" sh -c 'python3 /opt/replog/healthcheck.py && replog member list --json' 2>/dev/null |
        grep -q "\"voters\":\[[^]]*\"$1\""
}

restarts() { docker inspect --format '{{.RestartCount}}' "$(compose ps --all --quiet "$1")"; } # NODE

wait_until() { # is_ready|is_voter NODE DESCRIPTION TOLERATED_RESTARTS
    echo "Waiting until $2 is $3. If that stalls, see: $program logs $2"
    before=$(restarts "$2")
    tolerated=$4
    until "$1" "$2"; do
        now=$(restarts "$2")
        [ "$now" = "$before" ] || tolerated=$((tolerated - 1))
        before=$now
        if [ $tolerated -lt 0 ]; then
            compose logs --tail 5 "$2" >&2
            fail "$2 keeps stopping"
        fi
        sleep 1
    done
}

wait_until_ready() { wait_until is_ready "$1" ready 0; } # NODE
wait_for_voter() { wait_until is_voter "$1" "a voter" 2; } # NODE. One crash must not abandon a procedure halfway.

# The commands of replog advise someone who handles one node by hand. Here the script takes those steps.
without_advice() { # COMMAND...
    output=$("$@") || { printf '%s\n' "$output" && return 1; }
    printf '%s\n' "$output" | sed -e 's/\. Start the node, and .*//' -e '/^done: start /d' \
        -e '/^restore the other nodes /d; /^the data in that directory /d; /^dry run: /d; /^restored; /d; /^$/d'
}

# Empty nodes start one at a time, and only as members, so that they cannot found another cluster.
set_members() { # NODE...
    members=$(for node; do printf '%s=%s:7000,' "$node" "$node"; done)
    echo "Setting the members. Nodes that have not started yet are reported as unreachable."
    compose exec -T "$contact" replog member set "${members%,}"
    record_size $#
    for node; do
        start "$node"
        wait_for_voter "$node"
    done
    unlock 'node*'
}

reset_node() { # NODE
    echo "== $1"
    without_advice offline "$1" reset $data --yes
}

reset_all_but() { # NODE
    for node in $five; do
        [ "$node" = "$1" ] || reset_node "$node"
    done
}

current_nodes() {
    extra=$(compose ps --all --quiet node4 node5)
    if [ -n "$extra" ]; then echo $five; else echo $three; fi
}

continue_from() { # NODE: the only one with data
    contact=$1
    start "$contact"
    wait_for_voter "$contact"
    nodes=$(current_nodes)
    set -- $nodes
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
    check_owner
    find_contact || fail "no running node knows a leader; nothing was changed"
    locked=$(with_keys 'find . -name tls.key.locked')
    if [ "$1" = 5 ]; then
        check_new_nodes
        [ -n "$locked" ] || compose run --rm -T certificates
        set_members $five
    else
        set_members $three
        compose rm --stop --force node4 node5
        for node in node4 node5; do reset_node $node; done
    fi
}

stop_for_recovery() {
    check_owner
    if find_contact; then fail "the cluster has a leader; to recover it anyway, stop all nodes first"; fi
    compose stop $five
}

# Private keys reach the container through a pipe, so its user needs no access to their files.
with_identities() { # ARGUMENT...: as for `offline`
    [ -z "$identities" ] || set -- "$@" --identity /dev/stdin
    printf '%s' "$identities" | $program run --rm --no-deps -T "$@"
}

# Sets $identities and $checks from the script's own options, and runs FUNCTION with the other arguments.
with_backup_options() { # FUNCTION ARGUMENT...
    identities=
    checks=yes
    previous=
    for option; do
        shift
        [ "$previous" != --identity ] || option=--identity=$option
        previous=$option
        case $option in
        --data-dir* | --node-id* | --cluster-id* | --initial-members*)
            fail "${option%%=*} is not allowed: the target is always this cluster; nothing was changed"
            ;;
        --no-check) checks= && continue ;;
        --identity) continue ;;
        --identity=*)
            if [ -e "${option#*=}" ]; then # otherwise it is a path in the container
                identities=$(printf '%s\n' "$identities" && cat -- "${option#*=}")
                continue
            fi
            ;;
        esac
        set -- "$@" "$option"
    done
    [ "$previous" != --identity ] || fail "--identity needs a file; nothing was changed"
    "$@"
}

restore() {
    check_owner
    for option; do
        case $option in --dry-run | --help | -h)
            with_identities node1 backup restore "$@"
            exit
            ;;
        esac
    done
    for option; do # the old data is set aside, so a trial that cannot finish must not refuse the restore
        shift
        [ "$option" = --force ] || set -- "$@" "$option"
    done
    # The image may be that of a release without --check, as when an upgrade is undone.
    if [ -n "$checks" ] && ! offline node1 backup restore --help | grep -e --check >/dev/null; then
        echo "$0: the replay is not checked, because the image's release of replog cannot do that" >&2
        checks=
    fi
    without_advice with_identities node1 backup restore "$@" --dry-run ${checks:+--check} ||
        fail "no node was stopped. If the backup needs other code, put that into \`app\`, and run
\`$program build certificates\` before you restore."
    lock
    reset_all_but none
    without_advice with_identities node1 backup restore "$@" --initial-members node1=node1:7000
    continue_from node1
}

# An election or a busy machine can fail one probe of a healthy node.
is_down() { # NODE
    for _ in 1 2 3 4 5; do
        if is_ready "$1"; then return 1; fi
        sleep 1
    done
}

# Compose drops the variables of .env that no file names, so a misspelled backup key would go unnoticed.
warn_of_unknown_settings() {
    for name in $(sed -n 's/^[^#=]*\(REPLOG_[A-Za-z0-9_]*\) *=.*/\1/p' .env 2>/dev/null); do
        case $name in REPLOG_ENDPOINTS | REPLOG_USER | REPLOG_ETCD_USER) continue ;; esac
        cat "$(dirname "$0")/compose-settings.env" ./*.y*ml app/*.y*ml 2>/dev/null | grep -qw "$name" ||
            echo "$0: warning: $name in .env is not a setting, and has no effect" >&2
    done
}

# Runs in the new image, beside the running node. The key-value store has no code of the user's to check.
check_new_image() { # yes, or nothing to check only the settings
    offline --entrypoint sh node1 -euc '
        settings=$(replog config check --json)
        app=$(printf %s "$settings" | python3 -c "import json, sys; print(json.load(sys.stdin)[\"process\"][\"app\"])")
        [ -z "$1" ] || [ "$app" = kv ] || [ ! -e $REPLOG_DATA_DIR/hard_state ] ||
            replog check "$app" --data-dir $REPLOG_DATA_DIR' check "$1"
}

upgrade() {
    builds=yes
    checks=yes
    for option; do
        case $option in
        --no-build) builds= ;;
        --no-check) checks= ;;
        *) usage >&2 && exit 2 ;;
        esac
    done
    check_owner
    remedy="no node was changed"
    existing=$(compose ps --all --quiet $five)
    [ -n "$existing" ] || fail "the cluster has no containers; start it with: $program up --build --detach"
    if [ -n "$builds" ]; then
        image=$(docker inspect --format '{{.Config.Image}}' "$(printf '%s\n' "$existing" | head -n 1)")
        if checked=$(docker image inspect --format '{{.Id}}' "$image" 2>/dev/null); then unchecked=$image; fi
        compose build certificates
    fi
    compose run --rm -T certificates >/dev/null
    check_new_image "$checks"
    unchecked=
    warn_of_unknown_settings # after the long output of the build

    # Nodes that are down come first and together: replacing them costs nothing, and a majority may need all of them.
    nodes=$(current_nodes)
    echo "Checking which nodes are ready."
    down=
    for node in $nodes; do
        if is_down "$node"; then down="$down $node"; fi
    done
    remedy="correct or revert the change, and repeat the command"
    [ -z "$down" ] || compose up --detach --no-deps --no-build $down
    for node in $down; do wait_until_ready "$node"; done
    for node in $nodes; do
        for other in $nodes; do
            if [ "$other" != "$node" ] && is_down "$other"; then
                remedy="repeat the command, which begins with $other"
                fail "$other is not ready, so $node keeps running"
            fi
        done
        compose up --detach --no-deps --no-build "$node" # Compose keeps a container that is up to date
        wait_until_ready "$node"
    done
    remedy=
}

keep_private() { # FILE: keep it out of git and out of the image
    directory=$(cd "$(dirname "$1")" && pwd -P)
    file=$(basename "$1")
    if ! git -C "$directory" check-ignore --quiet -- "$file" 2>/dev/null &&
        rules=$(git -C "$directory" rev-parse --git-path info/exclude 2>/dev/null); then
        (cd "$directory" && mkdir -p "${rules%/*}" && printf '\n/%s\n' "$(git rev-parse --show-prefix)$file" >>"$rules")
    fi
    file=${directory#"$(pwd -P)/"}/$file
    case $file in app/* | cluster/* | replog/*) printf '\n%s\n' "$file" >>.dockerignore ;; esac
}

keygen() { # FILE, in the format of age-keygen
    [ ! -e "$1" ] || fail "$1 exists, and backups may need the key in it; nothing was changed"
    key=$(offline --entrypoint python3 certificates -c \
        'from pyrage import x25519; key = x25519.Identity.generate(); print(f"# public key: {key.to_public()}\n{key}")')
    keep_private "$1"
    (umask 077 && printf '%s\n' "$key" >"$1")
    sync "$1"
    printf '%s\n' "$key" | sed -n 's/^# public key: //p'
}

case "$*" in
setup | "setup ${2:-}")
    setup "${2:-}"
    exit
    ;;
"keygen "?*)
    keygen "$2"
    exit
    ;;
upgrade | "upgrade "*)
    shift
    upgrade "$@"
    ;;
page)
    trap - HUP INT TERM
    exec $program --profile status-page run --rm --no-deps --service-ports status-page
    ;;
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
    without_advice offline "$2" recover $data --yes
    reset_all_but "$2"
    continue_from "$2"
    ;;
"restore "?*)
    shift
    with_backup_options restore "$@"
    ;;
"backup list "?* | "backup log "?*)
    with_backup_options with_identities node1 "$@"
    exit
    ;;
unlock)
    check_owner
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
