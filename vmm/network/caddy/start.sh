# shellcheck shell=dash
# The program of the ingress. With the argument "try", it ends as soon as Caddy has started or failed.
set -eu
export XDG_DATA_HOME=/data XDG_CONFIG_HOME=/run/caddy GODEBUG=netdns=go CERTIFICATES=/run/caddy/none
mkdir -p /data/caddy $CERTIFICATES
cd /run/caddy
printf %s "$CADDYFILE" >Caddyfile
printf %s "$CA_ROOT" >ca-root.pem

# A power cut can leave a lock, a file before its first write, or half of a pair. Caddy replaces what is missing.
rm -rf /data/caddy/locks
for file in /data/caddy/* /data/caddy/*/* /data/caddy/*/*/*/* /data/caddy/*/*/*/*/*; do
    [ -s "$file" ] || [ ! -f "$file" ] || rm "$file"
done
for key in /data/caddy/certificates/*/*/*.key; do
    # A renewal writes the key first, and the JSON last.
    [ ! "$key" -nt "${key%.key}.json" ] || rm -f "${key%.key}.crt"
done
for pair in /data/caddy/pki/authorities/local/root /data/caddy/pki/authorities/local/intermediate; do
    [ -e $pair.key ] || rm -f $pair.crt
done

# A secret can be replaced at any time, and a bad one must not take the other sites down at the next start.
own=/run/secrets/certificates
if [ -d $own ]; then
    if [ "$1" = try ] || CERTIFICATES=$own caddy validate --config Caddyfile; then
        CERTIFICATES=$own
    else
        echo "a certificate in the secrets is not valid, so the ingress starts without them" >&2
    fi
fi

if [ "$1" = try ]; then
    exec caddy start --config Caddyfile
fi
exec caddy run --config Caddyfile
