"""As much of the API server of Kubernetes as helm needs to look up installed resources."""

import json
from collections.abc import Iterator
from contextlib import contextmanager
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import Thread
from typing import Any


def documents_of(resources: list[Any], namespace: str) -> dict[str, Any]:
    """Return the answers by path: the resources, and the lists from which helm learns their kinds."""
    groups: dict[str, Any] = {}
    documents: dict[str, Any] = {}
    for resource in resources:
        group_version, plural = resource["apiVersion"], resource["kind"].lower() + "s"
        group, _, version = group_version.rpartition("/")
        if group:
            groups[group] = {"name": group, "versions": [{"groupVersion": group_version, "version": version}]}
        path = f"/apis/{group_version}" if group else f"/api/{version}"
        kinds = documents.setdefault(path, {"groupVersion": group_version, "resources": []})["resources"]
        kinds.append({"name": plural, "kind": resource["kind"], "namespaced": True, "verbs": ["get"]})
        documents[f"{path}/namespaces/{namespace}/{plural}/{resource['metadata']['name']}"] = resource
    return documents | {
        "/version": {"major": "1", "minor": "32", "gitVersion": "v1.32.0"},
        "/api": {"versions": ["v1"]},
        "/apis": {"groups": list(groups.values())},
    }


@contextmanager
def api_server(resources: list[Any], namespace: str, directory: Path) -> Iterator[Path]:
    """Serve the resources, and yield the kubeconfig file that names the server."""
    documents = documents_of(resources, namespace)

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            document = documents.get(self.path.partition("?")[0])
            self.send_response(HTTPStatus.OK if document else HTTPStatus.NOT_FOUND)
            self.send_header("Content-Type", "application/json")
            self.end_headers()
            self.wfile.write(json.dumps(document or {}).encode())

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        kubeconfig = {
            "clusters": [{"name": "test", "cluster": {"server": f"http://127.0.0.1:{server.server_port}"}}],
            "contexts": [{"name": "test", "context": {"cluster": "test"}}],
            "current-context": "test",
        }
        (directory / "kubeconfig").write_text(json.dumps(kubeconfig))
        thread = Thread(target=server.serve_forever)
        thread.start()
        try:
            yield directory / "kubeconfig"
        finally:
            server.shutdown()
            thread.join()
