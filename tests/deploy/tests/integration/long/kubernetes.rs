//! Runs the pods of the production Kustomize overlay in sandboxes, with the commands, settings and probes from the
//! manifests.

use std::fs;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use tokio::runtime::Runtime;

use crate::fixture::containers::{Container, Containers};
use crate::fixture::manifests::{build, of_kind};
use crate::fixture::sandbox::{Network, bind};
use crate::fixture::secrets_api::{self, Secrets};
use crate::fixture::{list, replicated, run, strings, text, three_voters, tool, wait};

const ADMIN: &str = "reeve-admin-0";
const ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
/// Keeps libfaketime from wrapping `select`. The wrapper stops shifting the time until it returns, and PostgreSQL 15
/// starts processes from signal handlers that interrupt `select`. Those processes would see the real time, and reject
/// new certificates as not yet valid.
const PLAIN_SELECT: &str = "int __select(int, void *, void *, void *, void *);
int select(int count, void *read, void *write, void *errors, void *timeout) {
    return __select(count, read, write, errors, timeout);
}
";

#[test]
fn pods_bootstrap_and_come_back_after_lost_volumes_and_expired_certificates() -> Result<()> {
    let (Some(network), Some(kustomize)) = (Network::create()?, tool("kustomize")?) else {
        return Ok(());
    };
    network.test(|network| {
        let objects = build(&kustomize, "overlays/production")?;
        let mut pods = Containers::new(network, ADMIN);
        for set in of_kind(&objects, "StatefulSet") {
            for ordinal in 0..set["spec"]["replicas"].as_u64().unwrap() {
                let pod = pod(set, ordinal, &pods)?;
                pods.defined.insert(pod.names[0].clone(), pod);
            }
        }
        let _api = serve_api(&objects, &mut pods)?;
        let names: Vec<String> = pods.defined.keys().cloned().collect();
        names.iter().try_for_each(|name| pods.start(name))?;
        let primary = wait_healthy(&pods)?;
        pods.create_tenant()?;
        let cluster_id = pods.reeve("cluster status")?["cluster_id"].clone();

        // After losing its volume, the pod that created the cluster must join that cluster, and not create a new one.
        replace_with_empty_volume(&mut pods, "reeve-registry-0")?;
        wait("node 1 to be replaced", || {
            let status = pods.reeve("cluster status")?;
            ensure!(list(&status["nodes"]).all(|node| node["id"] != 1), "{status}");
            three_voters(&status)
        })?;

        replace_with_empty_volume(&mut pods, &primary)?;
        wait("a failover", || {
            ensure!(pods.reeve("group get reeve-db")?["primary"] != primary.as_str());
            Ok(())
        })?;
        wait_healthy(&pods)?;
        pods.check_row()?;

        // Simulate a power cut of 11 days. The certificates of nodes, agents and services expire during that time.
        names.iter().for_each(|name| pods.kill(name));
        shift_clocks(&mut pods, "+11d")?;
        names.iter().try_for_each(|name| pods.start(name))?;
        wait_healthy(&pods)?;
        pods.check_row()?;

        // After losing its volume, the admin pod waits until an operator enrolls it again. Enroll it as the guide
        // describes.
        replace_with_empty_volume(&mut pods, ADMIN)?;
        wait("the admin pod to run", || pods.sh(ADMIN, "true"))?;
        let token = "reeve-registry --config /var/lib/reeve/registry.toml admin-token --name admin --out /tmp/admin.token >&2
            cat /tmp/admin.token";
        let token = pods.sh("reeve-registry-1", token)?;
        let enroll = format!(
            "echo {token} | reeve cluster enroll --token-file /dev/stdin --name hospital \
             --nodes reeve-registry-1.reeve-registry.reeve.svc:7400"
        );
        pods.sh(ADMIN, &enroll)?;
        wait_healthy(&pods)?;
        ensure!(pods.reeve("cluster status")?["cluster_id"] == cluster_id);
        Ok(())
    })
}

/// Waits until the cluster and the group are healthy, and returns the primary.
fn wait_healthy(pods: &Containers<'_>) -> Result<String> {
    pods.wait_ready()?;
    wait("three voters", || three_voters(&pods.reeve("cluster status")?))?;
    wait("two standbys", || replicated(&pods.reeve("group get reeve-db")?))
}

/// Shifts the wall clock of every pod from its next start.
fn shift_clocks(pods: &mut Containers<'_>, offset: &str) -> Result<()> {
    let faketime = run(Command::new("sh").args(["-c", "ls /usr/lib/*/faketime/libfaketimeMT.so.1"]))?;
    let folder = pods.volume("clock")?;
    fs::write(folder.join("select.c"), PLAIN_SELECT)?;
    run(Command::new("cc").args(["-shared", "-fPIC", "-o", "select.so", "select.c"]).current_dir(&folder))?;
    for pod in pods.defined.values_mut() {
        pod.options.extend(bind(&folder, "/opt/clock", true));
        pod.env.push(format!("LD_PRELOAD=/opt/clock/select.so:{faketime}"));
        pod.env.extend([format!("FAKETIME={offset}"), "FAKETIME_DONT_FAKE_MONOTONIC=1".to_owned()]);
    }
    Ok(())
}

fn replace_with_empty_volume(pods: &mut Containers<'_>, name: &str) -> Result<()> {
    pods.kill(name);
    pods.erase_volume(&format!("data-{name}"))?;
    pods.start(name)
}

fn pod(set: &Value, ordinal: u64, pods: &Containers<'_>) -> Result<Container> {
    let (namespace, spec) = (text(&set["metadata"]["namespace"]), &set["spec"]["template"]["spec"]);
    let name = format!("{}-{ordinal}", text(&set["metadata"]["name"]));
    let container = &spec["containers"][0];
    let mut pod = Container::of_reeve_image()?;
    pod.names = vec![name.clone(), format!("{name}.{}.{namespace}.svc", text(&set["spec"]["serviceName"]))];
    pod.command = strings(&container["command"]);

    let mut known: Vec<(&str, String)> = Vec::new();
    for variable in list(&container["env"]) {
        let value = match text(&variable["valueFrom"]["fieldRef"]["fieldPath"]) {
            "metadata.namespace" => namespace,
            _ => text(&variable["value"]),
        };
        let expand =
            |value: String, (key, known): &(&str, String)| value.replace(&format!("$({key})"), known);
        known.push((text(&variable["name"]), known.iter().fold(value.to_owned(), expand)));
    }
    pod.env.extend(known.iter().map(|(key, value)| format!("{key}={value}")));
    // Set PostgreSQL's memory explicitly. The agent normally derives it from the pod's limit, but the sandbox has no
    // memory limit.
    pod.env.push("REEVE_AGENT_POSTGRES__MEMORY=256MB".to_owned());
    // Lower the agent's minimum of free disk space, because other programs may fill this machine's disk.
    pod.env.push("REEVE_AGENT_HEALTH__MIN_FREE_DISK=1MB".to_owned());

    for mount in list(&container["volumeMounts"]) {
        let target = text(&mount["mountPath"]);
        let source = match list(&spec["volumes"]).find(|volume| volume["name"] == mount["name"]) {
            Some(volume) if volume["emptyDir"].is_object() => {
                pod.options.extend(["--tmpfs".into(), target.into()]);
                continue;
            }
            Some(volume) => text(&volume["secret"]["secretName"]).to_owned(),
            None => format!("{}-{name}", text(&mount["name"])),
        };
        pod.options.extend(bind(pods.volume(&source)?, target, mount["readOnly"] == true));
    }
    if container["securityContext"]["readOnlyRootFilesystem"] == true {
        pod.options.push("--read-only".into());
    }

    // The kubelet sends HTTP probes to the pod's address.
    let mut probes = Vec::new();
    for probe in ["startupProbe", "livenessProbe", "readinessProbe"].map(|kind| &container[kind]) {
        let get = &probe["httpGet"];
        if get.is_object() {
            let port = list(&container["ports"]).find(|port| port["name"] == get["port"]);
            let port = &port.context("a probe names an unknown port")?["containerPort"];
            probes.push(format!("curl -fsS http://{}:{port}{}", pod.names[1], text(&get["path"])));
        }
    }
    probes.push("\"$@\"".to_owned());
    pod.probe = vec!["sh".into(), "-c".into(), probes.join(" && "), "sh".into()];
    pod.probe.extend(strings(&container["readinessProbe"]["exec"]["command"]));
    Ok(pod)
}

/// Gives the admin pod a service account and a fake Kubernetes API. The API allows only the requests that the pod's
/// Role permits.
fn serve_api(objects: &[Value], pods: &mut Containers<'_>) -> Result<Runtime> {
    let role = of_kind(objects, "Role").next().context("no Role")?;
    let (namespace, rule) = (text(&role["metadata"]["namespace"]), &role["rules"][0]);
    let declared = of_kind(objects, "Secret").map(|secret| text(&secret["metadata"]["name"]).to_owned());
    let allowed = declared.filter(|name| strings(&rule["resourceNames"]).contains(name));
    let secrets = Secrets {
        namespace: namespace.to_owned(),
        folders: allowed.map(|name| Ok((name.clone(), pods.volume(&name)?))).collect::<Result<_>>()?,
        verbs: strings(&rule["verbs"]),
    };
    let account = pods.volume("account")?;
    fs::write(account.join("token"), secrets_api::TOKEN)?;
    fs::write(account.join("namespace"), namespace)?;
    fs::write(account.join("ca.crt"), "")?;
    fs::write(account.join(".curlrc"), format!("unix-socket = {ACCOUNT}/api\n"))?;
    let admin = pods.defined.get_mut(ADMIN).context("no admin pod")?;
    admin.options.extend(bind(&account, ACCOUNT, true));
    admin.env.push(format!("CURL_HOME={ACCOUNT}"));
    admin.env.push("REEVE_KUBERNETES_API=http://kubernetes.default.svc".to_owned());
    secrets_api::serve(secrets, &account.join("api"))
}
