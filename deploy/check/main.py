"""`make check-deploy`: runs the commands of the container and Kubernetes guides, and checks the results.

Needs root and new network and mount namespaces. It pulls no image and uses no existing cluster or container.
"""

import json
import threading
from pathlib import Path

import cluster
from sandbox import build_image, follow, shell, workspace
from tools import get, run, wait

# `kubectl exec` needs a real kubelet.
KUBECTL = (
    'kubectl() { if [ "${3-}" = exec ]; then podman exec -i "$5" "${@:7}"; else command kubectl "$@"; fi; }'
)


def check_development(image):
    assert follow("containers.md", "Run a development broker").count("hello") == 2
    # The first broker still has port 9092, and would answer a client that was given the wrong address.
    assert "bonjour" in follow("containers.md", "Use another port")
    assert run("podman exec dev2 malachi consume greetings") == "bonjour\n"
    run("podman healthcheck run dev")
    run("podman kill dev")
    run("podman wait dev")
    wait(lambda: run("podman start dev"))
    assert wait(lambda: run("kcat -b 127.0.0.1:9092 -C -t greetings -e")) == "hello\n"
    run("podman rm --force --volumes dev dev2")
    refusal = shell(f"! podman run --rm -e MALACHI_CONFIG_FILE=/dev.toml {image} 2>&1")
    assert "is not allowed in production" in refusal, refusal


def check_image(name):
    [image] = json.loads(run("podman image inspect", name))
    print(f"the image has {image['Size'] / 1e6:.1f} MB")
    assert image["Size"] < 80e6, "the image is too large; is this a debug build?"
    assert follow("containers.md", "Run one broker").count("hello") == 2, "each protocol reads the record"
    run("podman healthcheck run malachi")
    run("podman stop malachi")
    assert run("podman inspect --format={{.State.ExitCode}},{{.Config.User}} malachi") == "0,10001:10001\n"


def check_kafka(service, port_name, domain, size):
    """A service's port must give Kafka clients an address in `domain` for each pod, and the records."""
    [port] = [
        port["port"] for port in get(f"service {service}")["spec"]["ports"] if port["name"] == port_name
    ]
    addresses = [f"malachi-{number}.{domain}:{port}" for number in range(size)]
    brokers = json.loads(cluster.kcat(addresses[0], "-L -J"))["brokers"]
    assert sorted(broker["name"] for broker in brokers) == addresses, brokers
    assert len(cluster.kcat(addresses[0], "-C -t orders -e").splitlines()) == 1000


def check_cluster(size):
    """Checks the members, their zones and the guide's records. Returns the pods' ids."""
    pods = get(cluster.BROKER_PODS)["items"]
    nodes = json.loads(shell("admin cluster status --json"))["nodes"]
    zones = {pod["metadata"]["name"]: cluster.ZONES[pod["spec"]["nodeName"]] for pod in pods}
    assert len(nodes) == size and len(set(zones.values())) == 3, (nodes, zones)
    assert {node["name"].split("@")[0]: node["attributes"]["zone"] for node in nodes} == zones, nodes
    for name in zones:
        run(f"podman exec {name} malachi health")
        assert len(shell(f"pod={name} admin consume orders").splitlines()) == 1000
    check_kafka("malachi", "kafka", "malachi-headless.malachi.svc.cluster.local", size)
    return {pod["metadata"]["uid"] for pod in pods}


def check_application():
    """The guide's user can use its own consumer group, and no other."""
    follow("kubernetes.md", "Connect an application")
    login = f"--env=MALACHI_USER=shop --env=MALACHI_PASS={cluster.secret('shop')['password']}"
    consume = f"podman exec {login} malachi-0 malachi consume orders --ca /etc/malachi/tls/ca.crt"
    assert len(run(f"{consume} --group shop").splitlines()) == 1000
    refusal = shell(f"! {consume} --group other 2>&1")
    assert "denied" in refusal, refusal


def check_anonymous_port():
    """The chart can admit anonymous clients, but does not offer their port to the whole internet."""
    render = "helm template deploy/helm/malachi --set settings.kafka_internal_allow_anonymous=true"
    assert "MALACHI_KAFKA_INTERNAL_ALLOW_ANONYMOUS" in run(render)
    run(f"{render},service.type=LoadBalancer,external.sourceRanges={{10.0.0.0/8}}")
    try:
        run(f"{render},service.type=LoadBalancer")
    except RuntimeError as error:
        assert "set external.sourceRanges" in str(error), error
    else:
        raise AssertionError("the chart exposed an anonymous port")


def check_stop_and_start():
    """A stop is no way around the drain: the cluster comes back only with all of its pods."""
    print("a stopped cluster does not start with fewer pods", flush=True)
    scale = "kubectl -n malachi scale statefulset/malachi --replicas"
    run(f"{scale}=0")
    wait(lambda: not get(cluster.BROKER_PODS)["items"])
    patch = """kubectl -n malachi patch statefulset/malachi --patch '{"spec":{"replicas":2}}'"""
    # The failed upgrade comes first, because it must not weaken the policy.
    for command in ["change --set replicas=2", f"{scale}=2", patch]:
        refusal = shell(f"! {command} 2>&1")
        assert "start all of its 3 pods first" in refusal, refusal
    run(f"{scale}=3")
    shell("kubectl -n malachi rollout status statefulset/malachi")
    check_cluster(3)


def check_chart(cleanup):
    run("helm lint --strict deploy/helm/malachi")
    assert "9092" not in run("helm template deploy/helm/malachi --set kafka.enabled=false")
    check_anonymous_port()
    cluster.start_control_plane(cleanup)
    cluster.create_stand_ins()
    shell(KUBECTL)
    stop = threading.Event()
    kubelet = threading.Thread(target=cluster.kubelet, args=[stop])
    kubelet.start()
    cleanup.callback(lambda: (stop.set(), kubelet.join()))

    follow("kubernetes.md", "Create the secrets")
    run("kubectl label namespace malachi pod-security.kubernetes.io/enforce=restricted")
    mirror = "-s templates/mirror.yaml --set mirror.source=kafka:9092,mirror.secretName=source"
    Path("mirror.yaml").write_text(run(f"helm template -n malachi deploy/helm/malachi {mirror}"))
    run("kubectl apply --dry-run=server --warnings-as-errors -f mirror.yaml")
    follow("kubernetes.md", "Install")
    first_pods = check_cluster(3)
    assert len(json.loads(shell("admin ring --json"))["vnodes"]) == 3, "each pod has a vnode"
    wait(lambda: get("poddisruptionbudget malachi")["status"]["disruptionsAllowed"] == 1)
    check_application()
    follow("kubernetes.md", "Scale up")
    assert first_pods < check_cluster(4), "scaling up restarted a pod"
    follow("kubernetes.md", "Scale down")
    run("kubectl -n malachi wait --for=delete --timeout=180s pvc/data-malachi-3")
    assert first_pods == check_cluster(3), "scaling down restarted a pod"
    follow("kubernetes.md", "Replace a volume")
    check_cluster(3)
    follow("kubernetes.md", "Clients outside Kubernetes")
    assert first_pods.isdisjoint(check_cluster(3)), "the rollout skipped a pod"
    shell("admin topic list --host malachi-2.brokers.example.com")
    check_kafka("malachi-0-external", "kafka-external", "brokers.example.com", 3)
    follow("kubernetes.md", "Monitor")
    Path("rules.json").write_text(json.dumps(get("prometheusrule malachi")["spec"]))
    run("promtool check rules rules.json")

    print("all pods restart at once, with new addresses", flush=True)
    run("kubectl -n malachi delete pods --all")
    shell("kubectl -n malachi rollout status statefulset/malachi")
    check_cluster(3)
    check_stop_and_start()


def remove_containers():
    shell('for name in $(podman ps -a --format {{.Names}}); do podman logs "$name" &> "$name.log"; done')
    run("podman rm --all --force --time=0")


def main():
    with workspace("promtool") as cleanup:
        cleanup.callback(remove_containers)
        image = build_image()
        check_development(image)
        check_image(image)
        check_chart(cleanup)


if __name__ == "__main__":
    main()
