//! Keeper containers, which protect a volume from pruning while no task runs with it.
//!
//! `docker system prune --volumes` removes all containers that are not running, and then all volumes that no container
//! mounts (moby daemon/prune.go). Only a running container can therefore protect a volume. A keeper mounts one volume
//! read-only and does nothing. Its image is generated here, because a node may have no registry, and the image of a
//! task may have no program that merely waits.

use crate::docker::{DockerEngine, READ_TIMEOUT, WRITE_TIMEOUT};
use crate::{Engine as _, EngineError};
use bollard::models::{
    ContainerCreateBody, HostConfig, HostConfigLogConfig, Mount, MountType, MountVolumeOptions,
    MountVolumeOptionsDriverConfig,
};
use bollard::query_parameters as query;
use futures::TryStreamExt as _;
use model::VolumeName;

/// The label with the name of the volume that a keeper protects.
pub(super) const VOLUME_LABEL: &str = "com.swarmlite.keeps-volume";
/// The label with the owner of a keeper. Several nodes may share an engine.
pub(super) const OWNER_LABEL: &str = "com.swarmlite.keeper-of";
const IMAGE: &str = "localhost/swarmlite-volume-keeper:1";
const PROGRAM: &str = "wait";
/// A concurrent prune can remove the image or the container before the container runs.
const ATTEMPTS: u32 = 4;

// === impl DockerEngine ===

impl DockerEngine {
    /// Starts the keeper of an existing volume, unless it is running.
    pub(super) async fn start_keeper(&self, owner: &str, volume: &VolumeName) -> Result<(), EngineError> {
        self.start_idle_container(&container_name(owner, volume), &create_body(owner, volume)).await
    }

    /// Starts a container of [`idle_body`], and first creates it unless it exists.
    pub(super) async fn start_idle_container(&self, name: &str, body: &ContainerCreateBody) -> Result<(), EngineError> {
        for _ in 1..ATTEMPTS {
            match self.create_and_start_idle(name, body).await {
                Err(EngineError::NotFound(_) | EngineError::Conflict(_)) => {}
                done => return done,
            }
        }
        self.create_and_start_idle(name, body).await
    }

    async fn create_and_start_idle(&self, name: &str, body: &ContainerCreateBody) -> Result<(), EngineError> {
        // The name can be that of a user's container, which must not be started.
        let is_own =
            |found: &crate::ContainerState| body.labels.iter().flatten().all(|(key, _)| found.labels.contains_key(key));
        match self.inspect(name).await? {
            Some(found) if !is_own(&found) => {
                return Err(EngineError::Rejected(format!("another container has the name {name}")));
            }
            Some(found) if found.phase == crate::ContainerPhase::Running => return Ok(()),
            Some(found) => return self.start(&found.id).await,
            None => {}
        }
        let client = self.client().await?;
        let call = client.inspect_image(IMAGE, None::<query::InspectImageOptions>);
        match self.call_with_timeout("inspect an image", READ_TIMEOUT, call).await {
            Err(EngineError::NotFound(_)) => self.import_keeper_image().await?,
            found => drop(found?),
        }
        let options = query::CreateContainerOptionsBuilder::new().name(name).build();
        let call = client.create_container(Some(options), body.clone());
        self.start(&self.call_with_timeout("create a container", WRITE_TIMEOUT, call).await?.id).await
    }

    async fn import_keeper_image(&self) -> Result<(), EngineError> {
        let arch = std::env::consts::ARCH;
        let program = executable(arch)
            .ok_or_else(|| EngineError::Rejected(format!("volumes cannot be protected on the {arch} architecture")))?;
        let client = self.client().await?;
        let options = query::CreateImageOptionsBuilder::new().from_src("-").repo(IMAGE).build();
        let body = bollard::body_full(archive(&program).into());
        let call = client.create_image(Some(options), Some(body), None).try_collect::<Vec<_>>();
        self.call_with_timeout("import an image", WRITE_TIMEOUT, call).await.map(drop)
    }
}

pub(super) fn container_name(owner: &str, volume: &VolumeName) -> String {
    format!("swarmlite-keeper.{volume}.{owner}")
}

fn create_body(owner: &str, volume: &VolumeName) -> ContainerCreateBody {
    // The engine would create a missing volume, and an empty volume would hide the loss of the data. It ignores driver
    // options if the volume exists, and otherwise the `local` driver rejects this unknown one.
    let must_exist = [("swarmlite-volume-must-exist".to_owned(), String::new())];
    let driver = MountVolumeOptionsDriverConfig { name: Some("local".into()), options: Some(must_exist.into()) };
    let mount = Mount {
        typ: Some(MountType::VOLUME),
        source: Some(volume.to_string()),
        target: Some("/volume".into()),
        read_only: Some(true),
        volume_options: Some(MountVolumeOptions {
            no_copy: Some(true),
            driver_config: Some(driver),
            ..MountVolumeOptions::default()
        }),
        ..Mount::default()
    };
    idle_body([(VOLUME_LABEL, volume.as_str()), (OWNER_LABEL, owner)], Some(mount))
}

/// Returns the settings of a container that does nothing, and has no access to anything but `mount`.
pub(super) fn idle_body(labels: [(&str, &str); 2], mount: Option<Mount>) -> ContainerCreateBody {
    ContainerCreateBody {
        image: Some(IMAGE.into()),
        entrypoint: Some(vec![format!("/{PROGRAM}")]),
        labels: Some(labels.map(|(key, value)| (key.to_owned(), value.to_owned())).into()),
        // As process 1 without a signal handler, the program ignores every other signal.
        stop_signal: Some("SIGKILL".into()),
        network_disabled: Some(true),
        host_config: Some(HostConfig {
            mounts: Some(Vec::from_iter(mount)),
            network_mode: Some("none".into()),
            cap_drop: Some(vec!["ALL".into()]),
            readonly_rootfs: Some(true),
            log_config: Some(HostConfigLogConfig { typ: Some("none".into()), config: None }),
            ..HostConfig::default()
        }),
        ..ContainerCreateBody::default()
    }
}

/// Returns a static ELF executable that waits forever, or `None` if the architecture is not supported.
fn executable(arch: &str) -> Option<Vec<u8>> {
    const ADDRESS: u64 = 0x40_0000;
    const FILE_HEADER_BYTES: u16 = 64;
    const SEGMENT_HEADER_BYTES: u16 = 56;
    let (machine, code): (u16, Vec<u8>) = match arch {
        // mov eax, 34 (pause); syscall; jmp to the start
        "x86_64" => (62, vec![0xb8, 34, 0, 0, 0, 0x0f, 0x05, 0xeb, 0xf7]),
        "aarch64" => {
            // mov x0 to x3, 0; mov x8, 73 (ppoll); svc 0; b to the start
            let code = [0xd280_0000, 0xd280_0001, 0xd280_0002, 0xd280_0003, 0xd280_0928, 0xd400_0001, 0x17ff_fffa];
            (183, code.into_iter().flat_map(u32::to_le_bytes).collect())
        }
        _ => return None,
    };
    let code_offset = u64::from(FILE_HEADER_BYTES + SEGMENT_HEADER_BYTES);
    let size = code_offset + code.len() as u64;
    // The file header: 64 bits, little endian, executable; the entry point; one segment and no sections.
    let mut elf = b"\x7fELF\x02\x01\x01\0\0\0\0\0\0\0\0\0".to_vec();
    elf.extend([2, machine, 1, 0].into_iter().flat_map(u16::to_le_bytes));
    elf.extend([ADDRESS + code_offset, FILE_HEADER_BYTES.into(), 0].into_iter().flat_map(u64::to_le_bytes));
    elf.extend([0, 0, FILE_HEADER_BYTES, SEGMENT_HEADER_BYTES, 1, 0, 0, 0].into_iter().flat_map(u16::to_le_bytes));
    // The segment header: load the whole file at `ADDRESS`, readable and executable.
    elf.extend([1, 5].into_iter().flat_map(u32::to_le_bytes));
    elf.extend([0, ADDRESS, ADDRESS, size, size, 0x1_0000].into_iter().flat_map(u64::to_le_bytes));
    elf.extend(code);
    Some(elf)
}

/// Returns a tar archive with the program as its only file.
fn archive(program: &[u8]) -> Vec<u8> {
    const BLOCK: usize = 512;
    const CHECKSUM_OFFSET: usize = 148;
    let (mode, owner, size, time) = (0o555, 0, program.len(), 0);
    // The checksum is computed as if its own field held spaces. The final `0` marks a regular file.
    let header = format!("{PROGRAM:\0<100}{mode:07o}\0{owner:07o}\0{owner:07o}\0{size:011o}\0{time:011o}\0{:8}0", "");
    let checksum = format!("{:06o}\0 ", header.bytes().map(u32::from).sum::<u32>());
    let mut tar = header.into_bytes();
    tar[CHECKSUM_OFFSET..][..checksum.len()].copy_from_slice(checksum.as_bytes());
    tar.resize(BLOCK, 0);
    tar.extend(program);
    tar.resize(tar.len().next_multiple_of(BLOCK) + 2 * BLOCK, 0);
    tar
}
