//! Claims of stock kubectl: their backups and standbys, and what becomes of their data when they are deleted.

use anyhow::ensure;
use skep_tests::dashboard::Visitor;
use skep_tests::{Lab, eventually, images, shared_folder};

use crate::kubectl::Kubectl;

const CLASS: &str = r#"
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: safe}
provisioner: skep
parameters: {skep.backup: "@yearly", skep.standby: "1", skep.standby.every: 2s}
"#;

const APP: &str = r#"
apiVersion: apps/v1
kind: Deployment
metadata: {name: app}
spec:
  selector: {matchLabels: {app: app}}
  template:
    metadata: {labels: {app: app}, annotations: {skep.backup.before: "echo hooked >>/data/note"}}
    spec:
      terminationGracePeriodSeconds: 0
      containers: [{name: app, image: "busybox:test", args: [sleep, "1000"], volumeMounts: [{name: d, mountPath: /data}]}]
      volumes: [{name: d, persistentVolumeClaim: {claimName: data}}]
"#;

const SET: &str = r#"
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  replicas: 2
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}}
    spec:
      terminationGracePeriodSeconds: 0
      containers: [{name: db, image: "busybox:test", args: [sleep, "1000"], volumeMounts: [{name: own, mountPath: /data}]}]
  volumeClaimTemplates: [{metadata: {name: own}, spec: {accessModes: [ReadWriteOnce]}}]
"#;

struct Cluster<'a> {
    lab: &'a Lab,
    kubectl: Kubectl<'a>,
}

impl Cluster<'_> {
    fn apply(&self, manifest: &str) {
        let file = self.lab.root("m1").join("manifest.yaml");
        std::fs::write(&file, manifest).unwrap();
        self.kubectl.run(&["apply", "-f", file.to_str().unwrap()]).unwrap();
    }

    /// Creates the claim `data` and its Deployment.
    fn start(&self, annotations: &str, spec: &str) {
        self.apply(&format!(
            "apiVersion: v1\nkind: PersistentVolumeClaim\nmetadata: {{name: data, annotations: {{{annotations}}}}}\n\
             spec: {{accessModes: [ReadWriteOnce], {spec}}}\n---{APP}"
        ));
    }

    fn delete(&self, objects: &str, service: &str) {
        self.kubectl.run(&format!("delete {objects}")).unwrap();
        eventually("the pods are gone", || {
            ensure!(self.kubectl.run(&format!("get pods -l app={service} -o name"))?.is_empty(), "they are not");
            Ok(())
        });
    }

    /// Waits for the pod, and returns the note in its volume after the script has run.
    fn note(&self, pod: &str, script: &str) -> String {
        let script = format!("cd /data; {script}; cat note 2>/dev/null || true");
        let mut note = String::new();
        eventually(&format!("{pod} runs"), || {
            note = self.kubectl.run(&["exec", pod, "--", "sh", "-c", &script])?;
            Ok(())
        });
        note.trim().to_owned()
    }

    fn wait_for(&self, lines: &[&str], read: impl Fn() -> anyhow::Result<String>) {
        eventually(&format!("{lines:?} is shown"), || {
            let text = read()?;
            ensure!(lines.iter().all(|line| text.contains(line)), "{text}");
            Ok(())
        });
    }
}

#[test]
#[ignore = "needs root"]
fn claims_are_backed_up_and_their_data_does_not_come_back_unasked() {
    let lab = Lab::up(1, 1, &[]);
    images::load_busybox(&lab);
    lab.skep("m1", &format!("backup-target add near node://m1{}", lab.root("m1").join("backups").display())).unwrap();
    let cluster = Cluster { lab: &lab, kubectl: Kubectl::new(&lab, "m1", "admin") };
    a_class_and_annotations_protect_a_claim(&cluster);
    a_new_claim_is_empty_unless_it_names_a_volume_or_a_backup(&cluster);
    claims_of_members_stay_until_they_are_deleted(&cluster);
}

#[test]
#[ignore = "needs root"]
fn a_protected_namespace_returns_on_a_new_cluster() {
    let lab = Lab::up(1, 1, &[]);
    let disk = shared_folder();
    let target = format!("backup-target add disk node://m1{}", disk.path().display());
    images::load_busybox(&lab);
    let cluster = Cluster { lab: &lab, kubectl: Kubectl::new(&lab, "m1", "admin") };
    cluster.kubectl.run("create secret generic db --from-literal password=kept").unwrap();
    cluster.apply(SET);
    cluster.start("", "");
    for pod in ["db-0", "db-1", "deployment/app"] {
        cluster.note(pod, &format!("echo {pod} >note"));
    }
    // A claim without a pod is saved too.
    cluster.delete("deployment app", "app");
    std::fs::write(disk.path().join("password"), lab.skep("m1", &target).unwrap()).unwrap();
    let table = lab.skep("m1", "stack protect default --max-pause 1m").unwrap();
    assert!(table.matches("takes over").count() == 3 && table.contains("The last backup is"), "{table}");
    drop(cluster);
    drop(lab);

    let lab = Lab::up(1, 0, &[]);
    lab.skep("m1", &format!("{target} --password-file {}/password", disk.path().display())).unwrap();
    let cluster = Cluster { lab: &lab, kubectl: Kubectl::new(&lab, "m1", "admin") };
    cluster.apply(&SET.replace("busybox:test", "skep/whoami").replace(r#"args: [sleep, "1000"], "#, ""));
    let doctor = || Ok::<_, anyhow::Error>(String::from_utf8(lab.skep_command("m1", "doctor").output()?.stdout)?);
    cluster.wait_for(&["empty storage beside earlier backups: own-db-0, own-db-1"], doctor);
    lab.skep("m1", "stack restore default --yes").unwrap();
    // The image has returned without its tag.
    cluster.apply(APP);
    for pod in ["db-0", "db-1", "deployment/app"] {
        assert_eq!(cluster.note(pod, "true"), pod);
    }
    assert_eq!(cluster.kubectl.run("get secret db -o jsonpath={.data.password}").unwrap(), "a2VwdA==");
    assert!(!doctor().unwrap().contains("EmptyBesideBackups"));
}

fn a_class_and_annotations_protect_a_claim(cluster: &Cluster<'_>) {
    let Cluster { lab, kubectl } = cluster;
    let mut browser = Visitor::new(lab, "m1", "alice").unwrap();
    browser.sign_in().unwrap();
    cluster.apply(CLASS);
    cluster.start("", "storageClassName: safe");
    assert_eq!(cluster.note("deployment/app", "echo first >note"), "first");
    cluster.wait_for(&["default_data", " s behind"], || lab.skep("m1", "volume ls --cluster"));
    lab.skep("m1", "volume backup default_data").unwrap();
    let metrics = [
        "skep_volume_backup_failed{volume=\"default_data\"} 0",
        "skep_volume_ready_standbys{volume=\"default_data\"} 1",
        "skep_volume_standby_lag_seconds{volume=\"default_data\",node=",
    ];
    cluster.wait_for(&metrics, || lab.api("m1", "GET", "/metrics", ""));

    let tasks = lab.docker("m1", "service ps -q default_app").unwrap();
    let refused = kubectl.output("annotate pvc data skep.standby=many");
    assert!(refused.contains("is invalid") && refused.contains("skep.standby"), "{refused}");
    let annotations = ["skep.standby=2", "skep.backup=* * * * *", "skep.backup.target=far"];
    kubectl.run([&["annotate", "pvc", "data"][..], &annotations].concat().as_slice()).unwrap();
    cluster.wait_for(&["FailedBackup", "no backup target is named far"], || kubectl.run("describe pvc data"));
    let findings = ["The volume default_data has 1 of 2 standbys", "The backup of the volume default_data has failed"];
    cluster.wait_for(&findings, || browser.page("/"));
    cluster.wait_for(&[" s behind", "1 MISSING", "failed: no backup target"], || browser.page("/storage"));
    assert_eq!(lab.docker("m1", "service ps -q default_app").unwrap(), tasks, "no pod was replaced");
}

fn a_new_claim_is_empty_unless_it_names_a_volume_or_a_backup(cluster: &Cluster<'_>) {
    cluster.note("deployment/app", "echo later >>note");
    for (annotations, spec, volume, note) in [
        ("", "", "default_data.2", ""),
        ("skep.restore-from: near/default_data", "", "default_data.3", "first\nhooked"),
        ("", "volumeName: default_data", "default_data", "first\nhooked\nlater"),
    ] {
        cluster.delete("deployment/app pvc/data", "app");
        cluster.start(annotations, spec);
        assert_eq!(cluster.note("deployment/app", "true"), note, "{volume}");
        assert_eq!(cluster.kubectl.run("get pvc data -o jsonpath={.spec.volumeName}").unwrap().trim(), volume);
    }
}

fn claims_of_members_stay_until_they_are_deleted(cluster: &Cluster<'_>) {
    cluster.apply(SET);
    for pod in ["db-0", "db-1"] {
        cluster.note(pod, "echo kept >note");
    }
    cluster.wait_for(&["default_own-db-0", "default_own-db-1"], || cluster.lab.skep("m1", "volume ls --cluster"));
    assert!(cluster.kubectl.output("delete pvc own-db-1").contains("in use by the StatefulSet db"));
    cluster.delete("statefulset/db pvc/own-db-1", "db");
    cluster.apply(SET);
    assert_eq!(["db-0", "db-1"].map(|pod| cluster.note(pod, "true")), ["kept", ""]);
}
