//! Backups, standbys and volumes of claims.

use crate::fake::{self, FakeDisk};
use crate::stack::Stack;

const CLASS: &str = "apiVersion: storage.k8s.io/v1\nkind: StorageClass\nmetadata: {name: safe}\nprovisioner: skep\n\
                     parameters: {skep.backup: '@daily', skep.standby: '1'}\n";
const CLAIM: &str = "apiVersion: v1\nkind: PersistentVolumeClaim\nmetadata: {name: d, annotations: {skep.backup: never, \
                     skep.failover: auto, team: a}}\nspec: {storageClassName: safe}\n";
const SET: &str = "apiVersion: apps/v1\nkind: StatefulSet\nmetadata: {name: db}\nspec:\n  selector: {matchLabels: {a: b}}\n  \
    template:\n    metadata: {labels: {a: b}, annotations: {skep.backup.before: sync}}\n    spec:\n      \
    containers: [{name: db, image: x, volumeMounts: [{name: d, mountPath: /d}, {name: own, mountPath: /own}]}]\n      \
    volumes: [{name: d, persistentVolumeClaim: {claimName: d}}]\n  \
    volumeClaimTemplates: [{metadata: {name: own, annotations: {skep.standby: '2'}}, spec: {storageClassName: safe}}]\n";

/// Reads all objects, after a replacement in their text.
fn read(old: &str, new: &str) -> Result<Stack, String> {
    let text = [SET, CLAIM, CLASS].join("---\n").replacen(old, new, 1);
    fake::read(&[("k.yml", &text)], &fake::options(), &FakeDisk::default()).map_err(|problems| problems.to_string())
}

fn mounts(stack: &Stack) -> Vec<String> {
    let mounts = stack.parts.services[0].spec.task.containers[0].mounts.iter().map(|mount| {
        let labels = mount.volume.iter().flat_map(|options| &options.labels).skip(1);
        labels.fold(mount.source.clone(), |text, (key, value)| format!("{text} {key}={value}"))
    });
    mounts.collect()
}

#[test]
fn annotations_override_the_class_and_hooks_reach_the_service() {
    let stack = read("", "").unwrap();
    let own = "demo_own-db-{{.Task.Ordinal}} skep.backup=@daily skep.standby=2";
    assert_eq!(mounts(&stack), ["demo_d skep.backup=never skep.failover=auto skep.standby=1", own]);
    assert_eq!(stack.parts.services[0].spec.annotations.labels["skep.backup.before"], "sync");
    assert_eq!(stack.warnings, [""; 0]);
}

#[test]
fn a_claim_may_name_a_later_volume_of_its_own() {
    let stack = read("\nspec: {storageClassName", "\nspec: {volumeName: demo_d.2, storageClassName").unwrap();
    assert!(mounts(&stack)[0].starts_with("demo_d.2 "));
}

#[test]
fn mistakes_are_refused_by_name() {
    let member = "---\napiVersion: v1\nkind: PersistentVolumeClaim\n\
                  metadata: {name: own-db-0, annotations: {skep.standby: '1'}}\nspec: {}\n---\n";
    for (old, new, because) in [
        ("skep.backup: never", "skep.backup: nightly", "skep.backup of a volume is never or a schedule"),
        ("skep.backup: never", "skep.backup.befor: x", "skep.backup.befor of a volume is unknown"),
        ("skep.standby: '2'", "skep.standby: many", "skep.standby of a volume is a number"),
        ("skep.backup: '@daily'", "skep.backup.keep: days=1", "skep.backup.keep of a volume is invalid"),
        ("skep.backup: '@daily'", "fsType: ext4", "the parameter fsType is unknown"),
        ("provisioner: skep", "provisioner: other", "skep.failover=auto needs a copy"),
        ("skep.backup.before: sync", "skep.backup: '@daily'", "it is a label of the volume"),
        ("\nspec: {storageClassName", "\nspec: {volumeName: pv-1, storageClassName", "demo_d, demo_d.2"),
        ("---\n", member, "annotate the claim template own"),
    ] {
        let error = read(old, new).unwrap_err();
        assert!(error.contains(because), "{new}: {error}");
    }
}
