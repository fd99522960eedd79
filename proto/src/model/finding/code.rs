//! The codes of findings, from which `docs/reference/findings.md` is generated. Alerts name them, so a code is never renamed or
//! given another meaning.

use serde::{Deserialize, Serialize};

/// A row of the reference.
#[derive(Debug)]
pub struct Description {
    pub code: Code,
    pub section: &'static str,
    /// Of the objects that it can be about.
    pub kinds: &'static [&'static str],
    pub outcome: &'static str,
    /// Markdown.
    pub meaning: &'static str,
}

macro_rules! codes {
    ($($section:literal { $($(#[doc = $meaning:literal])+ $code:ident($($kind:ident),+): $outcome:literal,)+ })+) => {
        /// What kind of problem a finding is.
        #[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
        #[serde(from = "String", into = "String")]
        pub enum Code {
            $($($(#[doc = $meaning])+ $code,)+)+
            /// Only received: the code of a later release, or empty from a release without codes.
            Unknown(String),
        }

        pub static DESCRIPTIONS: &[Description] = &[$($(Description {
            code: Code::$code,
            section: $section,
            kinds: &[$(stringify!($kind)),+],
            outcome: $outcome,
            meaning: concat!($($meaning),+).trim_ascii_start(),
        },)+)+];

        impl Code {
            pub fn as_str(&self) -> &str {
                match self {
                    $($(Self::$code => stringify!($code),)+)+
                    Self::Unknown(code) => code,
                }
            }
        }
    };
}

codes! {
    "Managers and nodes" {
        /// The managers have no leader. Containers run, but nothing can be changed.
        NoLeader(Cluster): "failed",
        /// Some managers are unreachable. If one more fails, the managers lose their quorum, and nothing can be
        /// changed.
        QuorumAtRisk(Cluster): "failed",
        /// A manager answers, but lacks changes from over ten seconds ago.
        ManagerLagging(Node): "failed",
        /// The managers receive no heartbeats from a node. The finding says whether its host still answers, and which
        /// volumes it has.
        NodeDown(Node, Cluster): "failed",
        /// If a node were lost, the others would lack the room that its tasks reserve. It is checked for up to 100 nodes.
        NoSpareRoom(Node): "warning",
        /// The subnet of an overlay overlaps a network of a node, so the overlay's tasks cannot reach that network.
        OverlayHidesNetwork(Node): "warning",
        /// The leader has no heartbeats from a node, but does not replace its tasks yet.
        NodeSilent(Node, Cluster): "warning; failed for more than two nodes",
        /// A node is down, and another node with the same name is ready. The host has probably joined again.
        NodeSuperseded(Node): "failed",
    }
    "Checks that nodes and the leader repeat" {
        /// The check `storage`: the disk of the daemon's root directory has little free space, or cannot be read or
        /// written.
        NodeStorageLow(Node, Cluster): "warning or failed",
        /// The check `inodes`: the disk of the daemon's root directory has few free inodes.
        NodeInodesLow(Node, Cluster): "warning or failed",
        /// The check `records`: the node has started without a [damaged record](doctor.md#damaged-records), and lacks
        /// the container, volume, networks or images that it described.
        NodeRecordDamaged(Node, Cluster): "failed",
        /// The check `memory`: the node has little memory available.
        NodeMemoryLow(Node, Cluster): "warning or failed",
        /// The check `oom`: the kernel has killed a process of a task or a build in the last ten minutes.
        NodeOutOfMemory(Node, Cluster): "failed; warning for a build, or at a task's own limit",
        /// The check `processes`: a container or the node is close to its limit on the number of processes.
        NodeProcessesLow(Node, Cluster): "warning or failed",
        /// The check `tunnel`: no traffic arrives through the tunnel from another node, although that node is ready.
        NodeTunnelClosed(Node, Cluster): "failed",
        /// The check `path MTU`: the path to another node loses full-size packets, so the node sends smaller ones.
        NodeMtuLowered(Node, Cluster): "warning",
        /// The check `disk`: flushes are [slow or hang](faults.md).
        NodeDiskSlow(Node, Cluster): "warning; failed if a flush hangs",
        /// The check `volume disk`: a standby's round or scrub has met a
        /// [read or write error](standbys.md#when-the-disk-fails-or-is-full) in the last day.
        NodeDiskLostData(Node, Cluster): "failed",
        /// The check `tracing`: a [scrub](standbys.md#copies-are-verified) has found a change that the kernel did not
        /// report, so the node's rounds no longer rely on such reports.
        NodeTracingEnded(Node, Cluster): "warning",
        /// The checks `kernel`, `overlayfs` and `cgroups`: the kernel lacks something that containers need.
        NodeKernelUnsuitable(Node, Cluster): "warning or failed",
        /// The check `clock`: the node's clock differs from the manager's clock.
        NodeClockSkewed(Node, Cluster): "warning from 10 s; failed from 60 s",
        /// The check `certificate`: the node has not renewed its certificate in time.
        NodeCertificateExpiring(Node, Cluster): "warning or failed",
        /// The check `link`: a node reaches its manager only by a detour, or loses its session again and again.
        NodeLinkUnstable(Node, Cluster): "warning",
        /// The check `identity`: another host has a copy of the node's disk, and is refused.
        NodeCloned(Node, Cluster): "failed",
        /// The checks `membership` and `history`: this manager refuses a host after a
        /// [restore](cluster-backups.md#what-a-restore-does).
        HostRefused(Node, Cluster): "failed",
        /// A node of a later release reports a check that this manager does not know.
        NodeCheckFailed(Node, Cluster): "warning or failed",
    }
    "Services" {
        /// No node can take a task, for example because of constraints or reservations.
        ServiceUnplaced(Service): "failed",
        /// A task cannot run where its volume is, or no node has the volume.
        ServiceVolumeUnavailable(Service): "failed",
        /// A task waits for a failover or a restore.
        ServiceVolumeRecovering(Service): "warning",
        /// A member of a StatefulSet is not replaced, because it may still run on a node that is down.
        MemberAwaitsNode(Service): "failed",
        /// A task keeps running on a drained node, because no other node can take it.
        ServiceBlocksDrain(Service): "warning",
        /// An image cannot be pulled.
        ServiceImageUnavailable(Service): "failed",
        /// The source of a bind mount does not exist on the task's node.
        ServiceBindSourceMissing(Service): "failed",
        /// A node cannot start a task for another reason.
        ServiceCannotStart(Service): "failed",
        /// A task has failed, or tasks keep failing.
        ServiceCrashing(Service): "failed",
        /// A container keeps exiting with code 0, and is restarted each time.
        ServiceRestarting(Service): "warning",
        /// A container fails its health check, and keeps running.
        ServiceUnhealthy(Service): "failed; warning while a task serves",
        /// Tasks have waited a minute for a condition of `depends_on`.
        ServiceAwaitsDependency(Service): "failed; warning while a task serves",
        /// Two members of a StatefulSet, or two pods with data that prefer to stay apart, run on one node, and another
        /// node could take one of them.
        MembersShareNode(Service): "warning",
        /// The label `skep.beside` or `skep.apart` of a service names one that does not exist.
        NeighbourUnknown(Service): "warning",
        /// All replicas of a service run on one node or in one zone, although another one could take a replica.
        ReplicasTogether(Service): "warning",
        /// A service that should run has had no ready task for a minute, and no other code says why.
        ServiceNotRunning(Service): "failed; warning while its volume moves",
        /// A pod has not been ready for five minutes, while other pods of its workload serve.
        PodsNotReady(Service): "warning",
        /// A Job of Kubernetes was stopped at its deadline.
        JobFailed(Service): "failed",
        /// All running tasks of a service are on nodes that are silent, or whose daemon does not answer.
        ServiceMayNotBeRunning(Service): "warning",
        /// An update has waited a minute for a dependency. The previous version serves.
        UpdateAwaitsDependency(Service): "warning; failed once it is paused",
        /// An update has stopped because a new task failed.
        UpdatePaused(Service): "failed",
        /// A rollback has stopped because a task failed.
        RollbackPaused(Service): "failed",
        /// The managers have undone a failed update within the last hour.
        UpdateRolledBack(Service): "warning",
        /// The last release of a stack has failed within the last hour, and its services were rolled back.
        ReleaseUndone(Stack): "warning",
        /// Services run with other values than the stack's stored variables have.
        VariablesNotReleased(Stack): "warning",
        /// Scheduled jobs may not run for over an hour, because a leader's clock was ahead.
        ScheduleAhead(Cluster): "failed",
    }
    "Routes and certificates" {
        /// A node's gateway does not run, for example because another program has its port.
        GatewayDown(Node): "failed",
        /// A program of a node listens on a port that a service publishes. The program keeps its clients.
        PortTaken(Service): "failed; warning if the program listens only on loopback",
        /// The stored labels of a service's routes cannot be read. The paths that they name answer 503.
        RoutesUnreadable(Service): "failed",
        /// In about the last minute, at least 20 % of a route's requests got a 5xx status, and at least 5 requests did.
        RouteFailing(Route): "failed; warning if the service is scaled to 0",
        /// A route leads to a port on which its service does not listen. Only `skep doctor` checks this.
        RoutePortClosed(Route): "warning",
        /// A route answers 503 because it lacks something, such as a secret. Only the first route of a service or
        /// Ingress is named.
        RouteClosed(Route): "failed",
        /// An Ingress has a guard that skep does not apply, so its routes may be open to anybody.
        IngressGuardIgnored(Document): "failed",
        /// A certificate could not be ordered or renewed.
        CertificateOrderFailed(Certificate): "warning; failed with less than a week left",
        /// `skep route renew --revoke` has not succeeded yet.
        CertificateNotRevoked(Certificate): "failed",
        /// A certificate from a secret expires within two weeks. skep does not renew certificates from secrets.
        CertificateExpiring(Certificate): "warning; failed with less than three days left",
        /// A certificate from a secret has expired, or clients refuse it.
        CertificateInvalid(Certificate): "failed",
        /// A host has DNS records that do not belong to this cluster, so skep does not update them when nodes fail or
        /// come back.
        DnsRecordsForeign(Route): "warning",
        /// skep cannot read or change a host's records at the DNS provider. Only the first host is named.
        DnsRecordsFailing(Route): "warning; failed if the records lead to a node that gets no clients",
        /// A ready node gets no clients: its gateway does not answer the leader, or it has no address for DNS.
        NodeNoWayIn(Node): "warning",
        /// No node can be put into the DNS records, or no node with a working gateway has the floating address. The
        /// finding also appears after a restore of the managers, while skep maintains neither the records nor the
        /// address.
        NoWayIn(Cluster): "failed; warning after a restore",
        /// A node cannot take the floating address, or the program of `--floating-command` fails on the node.
        FloatingAddressFailing(Node): "warning; failed on the node that has the lease",
    }
    "Volumes and standbys" {
        /// Several nodes have their own data under one volume name or path. Either the services of a stack use different
        /// copies, or a service runs on one copy while another node has a copy that the managers have not recorded.
        StorageSplit(Volume, HostPath): "warning",
        /// A volume's labels for backups and standbys have no effect, because another node has a volume of the same
        /// name, or because the name is a template whose value changes.
        VolumeNameAmbiguous(Volume): "failed",
        /// A volume that should have standbys is on a node that was removed from the cluster.
        VolumeNodeRemoved(Volume): "failed; warning during a failover or restore",
        /// The managers were restored from a backup, and another node had taken a volume over since that backup. Tasks
        /// now use the older copy of the volume.
        VolumeDiverged(Volume): "failed",
        /// A failover or a restore has failed.
        VolumeRecoveryFailed(Volume): "failed; warning if the volume is still on its node",
        /// A volume has failed over automatically, and may lack its last writes. The finding stays until you
        /// acknowledge it.
        VolumeFailedOver(Volume): "warning",
        /// Automatic failover depends on one machine: the cluster has fewer than three managers, and a manager holds
        /// the volume or its standby.
        VolumeLeaseAtRisk(Volume): "warning",
        /// A volume has fewer standbys than it should have.
        StandbyMissing(Volume): "failed",
        /// Copying to a standby fails.
        StandbyNotUpdated(Volume): "failed",
        /// A standby's copy is much older than the interval between its rounds. If the copy is older than
        /// `skep.failover.max-loss`, the standby does not take over by itself.
        StandbyBehind(Volume): "failed; warning within that limit",
        /// A standby's copy [differs](standbys.md#copies-are-verified) from its volume. It does not take over by itself
        /// until a round has repaired it.
        CopyDamaged(Volume): "failed; warning for a day after the repair",
        /// A standby's node is down or silent. The node has a finding of its own.
        StandbyDown(Volume): "warning",
        /// A volume has a standby, but no backup. A standby does not replace a backup, because it also copies mistakes
        /// such as `DROP TABLE`.
        StandbyWithoutBackup(Volume): "warning",
        /// Data has neither a standby nor a backup on another node, or an image exists on only one node and in no
        /// registry.
        DataHasOneCopy(Stack, Volume): "warning",
        /// A protected stack has no backup target, or some of its data has no standby. The finding also appears if the
        /// claims of a namespace have backups, but its Secrets and other objects have none.
        ProtectionIncomplete(Stack): "warning",
        /// A node has more volumes than it reports, so tasks may start elsewhere without their data.
        VolumesUnreported(Node): "failed",
    }
    "Backups" {
        /// The last backup has failed.
        BackupFailed(Volume, Stack, ManagerState): "failed; warning for a backup that you started by hand",
        /// No backup has succeeded within the schedule's longest interval plus two hours.
        BackupOverdue(Volume, Stack, ManagerState): "failed",
        /// The last backup has the files, but its dump is missing or may be incomplete.
        BackupIncomplete(Volume, Stack): "warning",
        /// The backups are damaged, or the target was unreachable when they were verified.
        BackupVerificationFailed(Volume, Stack, ManagerState): "failed",
        /// A volume that is in use had a schedule of backups, and has none now.
        BackupsEnded(Volume): "warning",
        /// The volume of a claim has started empty within the past day, although a target has earlier data of that claim.
        EmptyBesideBackups(Stack): "warning",
        /// A restore has stopped its stack, and waits for a node that is down.
        StackRestoreWaits(Stack): "failed",
        /// The last restore of a stack has failed within the past hour.
        StackRestoreFailed(Stack): "warning",
        /// A volume has a backup schedule, but it has no backup target, or its target does not exist.
        BackupTargetMissing(Volume): "failed",
        /// Volumes of one task have the same schedule, but are saved at different moments because their targets differ.
        BackupsApart(Volume): "warning",
        /// A volume's backup target is on the same node as the volume.
        BackupOnSameNode(Volume): "warning",
        /// The cluster was restored from a backup, and does not write to its backup targets until backups are resumed.
        BackupsPaused(ManagerState): "failed",
    }
    "Stacks, settings and stored documents" {
        /// The [repository](../deploy/git.md) that a stack follows cannot be read.
        RepositoryUnreadable(Stack): "warning; failed after 15 minutes",
        /// Deploying a commit has failed.
        CommitNotDeployed(Stack): "failed; a warning for 15 minutes while it is tried again",
        /// A stack has a host or a volume that also [belongs](tokens.md#owners) to another stack. This is reported for
        /// stacks that a token, a repository or a namespace's account may deploy.
        OwnershipConflict(Stack): "warning",
        /// The messages for a webhook do not arrive.
        WebhookFailing(Document): "failed",
        /// The credential helper of a [login to a registry](../deploy/secrets.md#logins-that-expire) fails on the
        /// leader, so the login is not renewed.
        LoginNotRenewed(Cluster): "failed",
        /// A label or annotation has a [mistake](settings.md#mistakes).
        SettingInvalid(Service, Node, Document): "warning; failed if it leaves a route open",
        /// A [stored document](doctor.md#stored-documents) cannot be read.
        DocumentDamaged(Document): "failed",
        /// A stored document was written by a later release.
        DocumentTooNew(Document): "failed",
        /// A Kubernetes object has waited ten minutes for a finalizer. Only the oldest object of each finalizer is
        /// named.
        DeletionBlocked(Document): "warning",
        /// A Kubernetes workload, Service or autoscaler has had no effect for a minute, for example because a claim is
        /// missing.
        ObjectNotDeployed(Document): "failed; warning for an autoscaler",
        /// The Service of an admission or conversion webhook has had no ready pod for a minute.
        KubernetesWebhookUnavailable(Document): "failed; warning if its failures are ignored",
    }
}

impl From<String> for Code {
    fn from(text: String) -> Self {
        let known = DESCRIPTIONS.iter().find(|one| one.code.as_str() == text);
        known.map_or(Self::Unknown(text), |one| one.code.clone())
    }
}

impl From<Code> for String {
    fn from(code: Code) -> Self {
        code.as_str().to_owned()
    }
}
