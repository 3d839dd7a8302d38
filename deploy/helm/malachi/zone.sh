#!/bin/sh
# Writes the node attributes. A pod can read its Kubernetes node's labels only through the API server.
set -eu
host=$KUBERNETES_SERVICE_HOST
case $host in *:*) host="[$host]" ;; esac
node=$(curl --fail --silent --show-error --max-time 10 --retry 5 --cacert /api/ca.crt \
    --header "Authorization: Bearer $(cat /api/token)" \
    "https://$host:$KUBERNETES_SERVICE_PORT/api/v1/nodes/$KUBE_NODE?pretty=true")
zone=$(printf '%s\n' "$node" | sed -n "/\"labels\": {/,/}/ s|^ *\"$ZONE_LABEL\": \"\(.*\)\".*|\1|p")
if [ -z "$zone" ]; then
    echo "node $KUBE_NODE has no label $ZONE_LABEL, so it counts as a zone of its own" >&2
    zone=$KUBE_NODE
fi
echo "node_attributes = 'zone=$zone,$ATTRIBUTES'" > /etc/malachi/zone/malachi.toml
