"""Renders the Helm chart and the kustomize folders, without a cluster."""

import functools
import json
import os
import shutil
import subprocess
import tempfile
import unittest
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[2]
CHART = ROOT / "deploy/helm/reeve"
KUSTOMIZE = ROOT / "deploy/kubernetes"
# Release 0.4's sample overlay, and the fields of its StatefulSets that Kubernetes lets no update change.
OLD = Path(__file__).with_name("kustomize-0.4")
FLEET = '# Bệnh viện 🏥\n\nversion: 1\n---\nx-text: "{{ fail }} $(NAMESPACE) \\ <b>"  \n'
REQUIRED = {"image": {"repository": "registry.example:5000/reeve"}, "store": {"url": "s3://backups/reeve"}}
POD = {
    "env": [{"name": "EXTRA", "value": "1"}],
    "podAnnotations": {"note": "yes"},
    "podLabels": {"team": "1", "app.kubernetes.io/name": "other"},
    "nodeSelector": {"disk": "ssd"},
    "tolerations": [{"operator": "Exists"}],
    "priorityClassName": "high",
    "extraVolumes": [{"name": "extra", "configMap": {"name": "extra"}}],
    "extraVolumeMounts": [{"name": "extra", "mountPath": "/extra"}],
}
EVERYTHING = {
    "image": {"repository": "reeve", "tag": 20300101, "pullSecrets": ["pull"]},
    "store": {
        "url": "s3://backups/reeve",
        "endpoint": "https://minio.storage.svc:9000",
        "s3Region": "eu",
        "instanceRole": True,
        "options": ["--virtual-hosted"],
    },
    "recovery": 2,
    "recoveryOptions": ["--accept-older-rows"],
    "updates": {"paused": True, "discardUnloggedRows": True},
    "fleet": {
        "file": FLEET,
        "image": "portal:7",
        "copy": {"migrations/ehr": "/app/migrations"},
        "secrets": ["alerts"],
        "options": ["--reason", "release 7"],
    },
    "serviceAccountAnnotations": {"role": "backups"},
    "admin": POD,
    "registry": POD | {"nodes": 5},
    "database": POD | {"volume": {"storageClass": "fast"}},
    "groups": {"on": {"members": 1, "oneNodeEach": False, "image": "reeve:17", "volume": {"size": "1Ti"}}},
    "console": {"tlsSecret": "console", "ingress": {"host": "reeve.example", "className": "nginx", "tlsSecret": "tls"}},
    "networkPolicy": {"apiFrom": [{"ipBlock": {"cidr": "192.0.2.0/24"}}]},
    "podMonitor": {"enabled": True, "labels": {"release": "prometheus"}},
    "applications": {
        "portal": {"namespace": "prod"},
        "jobs": {"namespace": "batch", "serviceAccount": "jobs", "podLabels": {"app": "jobs"}},
    },
}
# By kind and name, such as `Service/reeve-api`.
Objects = dict[str, Any]


def run(*command: str | Path, text: str = "") -> subprocess.CompletedProcess[str]:
    env = os.environ | {"KUBECONFIG": os.devnull}
    return subprocess.run(command, input=text, env=env, capture_output=True, encoding="utf-8", check=False)


def output(*command: str | Path, text: str = "") -> str:
    ran = run(*command, text=text)
    assert ran.returncode == 0, ran.stdout + ran.stderr
    return ran.stdout


@functools.cache
def tool(name: str) -> str:
    ran = run(ROOT / "scripts/tools/tool.sh", name)
    if ran.returncode == 3 and os.environ.get("CI") != "true":
        raise unittest.SkipTest(ran.stderr)
    assert ran.returncode == 0, ran.stderr
    return ran.stdout.strip()


def parse(yaml: str) -> Objects:
    """Python has no YAML parser, so a chart of one line lends Helm's."""
    with tempfile.TemporaryDirectory() as folder:
        Path(folder, "Chart.yaml").write_text("{apiVersion: v2, name: parse, version: 1.0.0}", encoding="utf-8")
        Path(folder, "templates").mkdir()
        template = "{{ range .Values.documents }}\n---\n{{ fromYaml . | toJson }}\n{{ end }}"
        Path(folder, "templates/all.yaml").write_text(template, encoding="utf-8")
        documents = json.dumps({"documents": yaml.split("\n---\n")}, ensure_ascii=False)
        lines = output(tool("helm"), "template", folder, "--values", "-", text=documents).split("\n")
    found = [json.loads(line) for line in lines if line.startswith('{"')]
    objects = {f"{one['kind']}/{one['metadata']['name']}": one for one in found}
    assert len(objects) == len(found), "two objects have the same name"
    return objects


def helm_template(helm: str = "helm") -> list[str | Path]:
    return [tool(helm), "template", "reeve", CHART, "--namespace", "fleet", "--values", "-"]


def render(values: dict[str, Any], *options: str, helm: str = "helm") -> Objects:
    return parse(output(*helm_template(helm), *options, text=json.dumps(REQUIRED | values, ensure_ascii=False)))


def of_kind(objects: Objects, *kinds: str) -> Objects:
    return {name: one for name, one in objects.items() if one["kind"] in kinds}


def pods(objects: Objects) -> Objects:
    return {name: one["spec"]["template"] for name, one in of_kind(objects, "StatefulSet", "Deployment", "Job").items()}


def container(objects: Objects, name: str, index: int = 0) -> dict[str, Any]:
    return dict(pods(objects)[name]["spec"]["containers"][index])


def variables(objects: Objects, name: str) -> dict[str, str]:
    return {one["name"]: one.get("value") for one in container(objects, name).get("env", [])}


class Chart(unittest.TestCase):
    plain: Objects
    full: Objects

    @classmethod
    def setUpClass(cls) -> None:
        cls.plain, cls.full = render({}), render(EVERYTHING)

    def test_it_passes_helms_lint(self) -> None:
        values = json.dumps(EVERYTHING, ensure_ascii=False)
        self.assertIn("0 chart(s) failed", output(tool("helm"), "lint", "--strict", CHART, "-f", "-", text=values))

    def test_helm_3_renders_the_same_objects(self) -> None:
        older = render(EVERYTHING, helm="helm-3")
        self.assertEqual(older, self.full)

    def test_every_pod_is_restricted_and_finds_its_volumes_and_account(self) -> None:
        for objects in (self.plain, self.full):
            for name, pod in pods(objects).items():
                with self.subTest(name):
                    spec = pod["spec"]
                    self.assertIs(spec["securityContext"]["runAsNonRoot"], True)
                    self.assertEqual(spec["securityContext"]["seccompProfile"], {"type": "RuntimeDefault"})
                    self.assertFalse(spec.keys() & {"hostNetwork", "hostPID", "hostIPC", "initContainers"})
                    self.assertIn(f"ServiceAccount/{spec['serviceAccountName']}", objects)
                    self.assertEqual(pod["metadata"]["labels"]["app.kubernetes.io/part-of"], "reeve")
                    for volume in spec["volumes"]:
                        self.assertLessEqual(volume.keys(), {"name", "emptyDir", "secret", "configMap", "projected"})
                    claims = objects[name]["spec"].get("volumeClaimTemplates", [])
                    volumes = {one["name"] for one in spec["volumes"]} | {one["metadata"]["name"] for one in claims}
                    self.assertEqual({m["name"] for one in spec["containers"] for m in one["volumeMounts"]}, volumes)
                    for one in spec["containers"]:
                        self.assertIs(one["securityContext"]["allowPrivilegeEscalation"], False)
                        self.assertEqual(one["securityContext"]["capabilities"], {"drop": ["ALL"]})
                        self.assertNotIn("cpu", one["resources"]["limits"])

    def test_database_and_registry_pods_have_no_rights_and_secrets_are_granted_by_name(self) -> None:
        bindings = of_kind(self.full, "RoleBinding", "ClusterRoleBinding").values()
        bound = {subject["name"] for one in bindings for subject in one["subjects"]}
        for name in ["reeve-registry", "reeve-db-r2", "on-r2"]:
            spec = pods(self.full)[f"StatefulSet/{name}"]["spec"]
            self.assertNotIn(spec["serviceAccountName"], bound)
            self.assertIs(spec["automountServiceAccountToken"], False)
        for name, role in of_kind(self.full, "Role", "ClusterRole").items():
            for rule in role["rules"]:
                if "secrets" in rule["resources"] or set(rule["verbs"]) - {"get", "list"}:
                    self.assertTrue(rule.get("resourceNames"), name)

    def test_the_admin_pod_may_fill_every_invitation_and_evict_every_host(self) -> None:
        rules = {rule["resources"][0]: rule.get("resourceNames") for rule in self.full["Role/reeve-admin"]["rules"]}
        secrets = [name.removeprefix("Secret/") for name in self.full if name.endswith("-invitations")]
        self.assertLessEqual(set(secrets), set(rules["secrets"]))
        env = variables(self.full, "StatefulSet/reeve-admin")
        hosts = f"{env['REEVE_NODES']} {env['REEVE_MEMBERS']}".split(" ")
        expected = [
            f"{name}-{ordinal}.{name}.$(NAMESPACE).svc"
            for name, replicas in [("reeve-registry", 5), ("on-r2", 1), ("reeve-db-r2", 3)]
            for ordinal in range(replicas)
        ]
        self.assertEqual(hosts, expected)
        self.assertEqual(rules["pods/eviction"], [host.split(".")[0] for host in hosts])

    def test_no_upgrade_can_overwrite_what_the_admin_pod_writes(self) -> None:
        state = self.full["ConfigMap/reeve-state"]
        self.assertEqual(state["metadata"]["annotations"], {"helm.sh/resource-policy": "keep"})
        for one in [state, *of_kind(self.full, "Secret").values()]:
            self.assertFalse(one.keys() & {"data", "stringData"}, one)

    def test_a_group_overrides_only_what_it_names_and_the_check_learns_it(self) -> None:
        wanted = json.loads(variables(self.full, "Job/reeve-check")["REEVE_SETS"])
        self.assertEqual(wanted["on-r2"], {"replicas": 1, "size": "1Ti", "storageClass": "fast", "ownImage": True})
        self.assertEqual(
            wanted["reeve-db-r2"], {"replicas": 3, "size": "20Gi", "storageClass": "fast", "ownImage": False}
        )
        self.assertEqual({f"StatefulSet/{name}" for name in wanted}, of_kind(self.full, "StatefulSet").keys())
        for name, one in wanted.items():
            spec = self.full[f"StatefulSet/{name}"]["spec"]
            claim = spec["volumeClaimTemplates"][0]["spec"]
            found = (spec["replicas"], claim["resources"]["requests"]["storage"], claim.get("storageClassName", ""))
            self.assertEqual(found, (one["replicas"], one["size"], one["storageClass"]))
            self.assertEqual(spec["template"]["metadata"]["labels"]["app.kubernetes.io/name"], name)
            self.assertEqual("affinity" in spec["template"]["spec"], name in {"reeve-registry", "reeve-db-r2"})
            self.assertEqual(
                container(self.full, f"StatefulSet/{name}")["image"],
                "reeve:17" if name == "on-r2" else "reeve:20300101",
            )

    def test_the_default_group_can_be_replaced(self) -> None:
        objects = render({"groups": {"reeve-db": None, "on": {}}})
        self.assertNotIn("StatefulSet/reeve-db", objects)
        self.assertEqual(
            objects["PodDisruptionBudget/on"]["spec"]["selector"], objects["StatefulSet/on"]["spec"]["selector"]
        )

    def test_the_check_sees_the_store_as_the_admin_pod_does_and_needs_no_object_of_the_release(self) -> None:
        admin, check = variables(self.full, "StatefulSet/reeve-admin"), variables(self.full, "Job/reeve-check")
        self.assertEqual({name for name in check if check[name] != admin.get(name)}, {"REEVE_SETS", "REEVE_FLEET"})
        options = "--endpoint https://minio.storage.svc:9000 --s3-region eu --instance-role --virtual-hosted"
        self.assertEqual((check["REEVE_STORE_OPTIONS"], check["REEVE_RECOVERY"]), (options, "2"))
        for kind in ["ServiceAccount", "Role", "RoleBinding", "ConfigMap"]:
            annotations = self.full[f"{kind}/reeve-check"]["metadata"]["annotations"]
            self.assertEqual(annotations["helm.sh/hook"], "pre-install,pre-upgrade,pre-rollback")
        self.assertEqual(self.full["ServiceAccount/reeve-check"]["metadata"]["annotations"]["role"], "backups")

    def test_a_new_fleet_file_restarts_only_the_admin_pod_and_the_jobs_wait_for_that_pod(self) -> None:
        changed = render({"fleet": {"file": {"version": 1}}})
        self.assertEqual(changed["ConfigMap/reeve-fleet"]["data"], {"fleet.yaml": "version: 1"})
        differing = {name for name, one in of_kind(changed, "StatefulSet").items() if one != self.plain[name]}
        self.assertEqual(differing, {"StatefulSet/reeve-admin"})
        revision = variables(changed, "StatefulSet/reeve-admin")["REEVE_REVISION"]
        self.assertEqual(pods(changed)["Job/reeve-apply"]["metadata"]["annotations"]["reeve/revision"], revision)
        modes = [variables(one, "Job/reeve-apply").get("REEVE_FLEET") for one in (self.plain, changed, self.full)]
        self.assertEqual(modes, [None, "file", "image"])

    def test_the_check_gets_the_same_fleet_file_as_the_job_that_applies_it(self) -> None:
        for job, name in [("Job/reeve-apply", "reeve-fleet"), ("Job/reeve-check", "reeve-check")]:
            self.assertEqual(self.full[f"ConfigMap/{name}"]["data"], {"fleet.yaml": FLEET})
            self.assertIn({"name": "fleet-file", "configMap": {"name": name}}, pods(self.full)[job]["spec"]["volumes"])
            self.assertEqual(container(self.full, job)["args"], ["--reason", "release 7"])
            self.assertEqual(container(self.full, job)["envFrom"][0]["secretRef"]["name"], "alerts")
            self.assertEqual(container(self.full, job, 1)["image"], "portal:7")

    def test_a_rollback_has_one_job_which_needs_no_fleet_file(self) -> None:
        hooks = {
            name: one["metadata"]["annotations"]["helm.sh/hook"] for name, one in of_kind(self.full, "Job").items()
        }
        job = "Job/reeve-check-rollback"
        others = {"Job/reeve-check": "pre-install,pre-upgrade", "Job/reeve-apply": "post-install,post-upgrade"}
        self.assertEqual(hooks, others | {job: "pre-rollback"})
        self.assertEqual(variables(self.full, job)["REEVE_ROLLBACK"], "reeve")
        self.assertNotIn("REEVE_FLEET", variables(self.full, job))
        self.assertEqual(len(pods(self.full)[job]["spec"]["containers"]), 1)

    def test_the_copy_takes_names_as_text_and_reports_its_result(self) -> None:
        source = Path(self.enterContext(tempfile.TemporaryDirectory()), "it's $HOME; *")
        source.mkdir()
        (source / "1.sql").write_text("SELECT 1", encoding="utf-8")
        for other, status in [(source, 0), (source / "missing", 1)]:
            with self.subTest(status), tempfile.TemporaryDirectory() as fleet:
                objects = render({"fleet": {"image": "app", "copy": {".": str(other), "-a b/c": str(source)}}})
                command = container(objects, "Job/reeve-apply", 1)["command"]
                ran = subprocess.run(command, cwd=fleet, capture_output=True, check=False)
                self.assertEqual(ran.returncode, status)
                self.assertEqual(Path(fleet, ".copied").read_text(encoding="utf-8"), f"{status}\n")
                self.assertEqual(Path(fleet, "-a b/c/1.sql").read_text(encoding="utf-8"), "SELECT 1")
                self.assertEqual(Path(fleet, "1.sql").exists(), status == 0)

    def test_only_a_client_application_reaches_the_nodes_and_the_members(self) -> None:
        added = self.full["NetworkPolicy/reeve"]["spec"]["ingress"][3:]
        client = {
            "namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": "batch"}},
            "podSelector": {"matchLabels": {"app": "jobs"}},
        }
        self.assertEqual([rule["from"] for rule in added], [[{"ipBlock": {"cidr": "192.0.2.0/24"}}], [client]])
        self.assertEqual([[one["port"] for one in rule["ports"]] for rule in added], [[7400, 7402], [7400, 5432]])

    def test_bad_values_are_refused_by_name(self) -> None:
        for setting, named in [
            ("image.repository=", "set image.repository"),
            ("image.repository=reeve:1", "/image/repository"),
            ("store.url=", "set store.url"),
            ("store.url=/mnt/backups", "/store/url"),
            ("store.endpoint=https://minio:9000", "would be lost with the fleet"),
            ("store.endpoint=https://minio.fleet", "would be lost with the fleet"),
            ("store.endpoint=https://minio-0.MINIO.fleet.svc.cluster.local./", "would be lost with the fleet"),
            ("store.options={--sse-kms-key-id key}", "/store/options/0"),
            ("store.secretKey=secret", "secretKey"),
            ("registry.nodes=2", "/registry/nodes"),
            ("recovery=-1", "/recovery"),
            ("lease=61s", "/lease"),
            ("allow={10.0.0.0}", "/allow/0"),
            ("groups.reeve-db=null", "groups is empty"),
            ("groups.reeve-db.member=2", "member"),
            ("groups.two.members=0", "/groups/two/members"),
            ("groups.two.volume.size=20GB", "/groups/two/volume/size"),
            ("database.volume.size=null", "/database/volume"),
            ("groups.Two.members=1", "Two"),
            ("groups.two-r1.members=1", "adds -rN itself"),
            ("groups.reeve-api.members=1", "uses this name itself"),
            ("fleet.image=app", "both fleet.image and fleet.copy"),
            ("fleet.image=app,fleet.copy.migrations=/app", "needs a fleet file"),
            (r"fleet.image=app,fleet.copy.\.\./tmp=/app", "../tmp"),
            ("applications.portal.secret=db", "namespace"),
        ]:
            with self.subTest(setting):
                ran = run(*helm_template(), "--set", setting, text=json.dumps(REQUIRED))
                self.assertEqual(ran.returncode, 1)
                self.assertIn(named, ran.stderr)


class Kustomize(unittest.TestCase):
    def setUp(self) -> None:
        self.folder = Path(self.enterContext(tempfile.TemporaryDirectory()))

    def test_the_generated_files_are_current(self) -> None:
        tool("helm")
        output(KUSTOMIZE / "generate.sh", self.folder)
        generated = list(self.folder.rglob("*.yaml"))
        self.assertTrue(generated)
        for file in generated:
            committed = KUSTOMIZE / file.relative_to(self.folder)
            self.assertEqual(committed.read_bytes(), file.read_bytes(), "run deploy/kubernetes/generate.sh")

    def test_the_base_has_nothing_that_depends_on_helm_or_on_a_namespace(self) -> None:
        yaml = output(tool("kustomize"), "build", KUSTOMIZE / "base")
        self.assertNotIn("helm", yaml.lower())
        objects = parse(yaml)
        self.assertEqual(of_kind(objects, "Job", "NetworkPolicy", "ClusterRole", "ClusterRoleBinding"), {})
        self.assertEqual([name for name, one in objects.items() if "namespace" in one["metadata"]], [])

    def test_the_overlay_of_0_4_and_then_the_chart_can_update_a_fleet_of_0_4(self) -> None:
        shutil.copytree(KUSTOMIZE / "base", self.folder / "base")
        overlay = shutil.copytree(OLD / "overlay", self.folder / "overlays/old")
        built = parse(output(tool("kustomize"), "build", overlay))
        adopted = render({"admin": {"volume": {"size": "1Gi"}}, "database": {"volume": {"size": "200Gi"}}})
        for name, fields in json.loads((OLD / "immutable.json").read_text(encoding="utf-8")).items():
            for objects in (built, adopted):
                self.assertEqual({key: objects[f"StatefulSet/{name}"]["spec"][key] for key in fields}, fields)
            # A patch for a container that the base lacks would add a second one.
            self.assertEqual(len(pods(built)[f"StatefulSet/{name}"]["spec"]["containers"]), 1)
            self.assertEqual(container(built, f"StatefulSet/{name}")["image"], "registry.example/reeve:0.4.0")
        self.assertEqual(variables(built, "StatefulSet/reeve-admin")["REEVE_ALLOW"], "10.0.0.0/8")
        self.assertNotIn("REEVE_AGENT_POSTGRES__DEFAULT_CIDRS", variables(built, "StatefulSet/reeve-db"))

    def test_the_sample_overlay_has_a_store_and_reads_zones_in_its_own_namespace(self) -> None:
        objects = parse(output(tool("kustomize"), "build", KUSTOMIZE / "overlays/production"))
        self.assertIn("REEVE_STORE_URL", variables(objects, "StatefulSet/reeve-admin"))
        self.assertEqual(objects["ClusterRoleBinding/reeve-reeve-zones"]["subjects"][0]["namespace"], "reeve")


if __name__ == "__main__":
    unittest.main()
