# shellcheck shell=bash
# The functions of the cases in this directory.

# services LINE... writes compose.yaml, top adds to its top level, and edit OLD NEW changes it.
services() { { echo "name: $C"; echo services:; printf '  %s\n' "$@"; } >compose.yaml; }
top() { printf '%s\n' "$@" >>compose.yaml; }
edit() { sed -i "s|$1|$2|" compose.yaml; }

# compose runs a command whose output is not compared. Each failure has the exit code 1.
compose() { docker compose "$@" >&2 || return 1; }
up() { compose up -d "$@"; }

# inside SERVICE SCRIPT
inside() { docker compose exec -T "$1" sh -c "$2"; }
running() { docker compose ps --services | sort | xargs; }
count() { docker compose ps -q "$@" | wc -l; }

# fate SERVICE... prints what has happened to each service since mark. A restart empties only /dev/shm.
mark() { for service; do inside "$service" 'touch /mark /dev/shm/mark'; done; }
fate() {
    for service; do
        echo "$service $(inside "$service" '[ -e /dev/shm/mark ] && echo kept || { [ -e /mark ] && echo restarted; } || echo recreated')"
    done
}

# publish TAG VERSION pushes the image $REGISTRY/$C:TAG. version SERVICE prints the version that a service runs.
publish() { (exec 3<>"/dev/tcp/${REGISTRY/://}" && printf 'GET /publish/%s/%s HTTP/1.0\r\n\r\n' "$C:$1" "$2" >&3 && cat <&3 >/dev/null); }
version() { inside "$1" 'cat /version'; }

# source_code VERSION writes a build context to the directory app.
source_code() { mkdir -p app && echo "$1" >app/version && printf 'FROM small\nARG A\nENV A=%s\nCOPY version /\n' "\$A" >app/Dockerfile; }
