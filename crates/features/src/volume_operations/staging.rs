//! Names the staging volumes of an operation.

use model::{RestoreFrom, VolumeName, VolumeOperation, limits};

/// Returns the name of the operation's staging volume for a volume: `NAME.SUFFIX`, where the suffix contains the start
/// of the operation's ID. A name that is too long is shortened, and the volume's position in the operation is added to
/// keep the name unique. A restore from a stale copy uses that copy instead, and a move to a standby
/// uses its spare side.
pub fn staging_name(operation: &VolumeOperation, volume: &VolumeName) -> VolumeName {
    if let RestoreFrom::StaleCopies(copies) = &operation.details.restore_from
        && let Some(copy) = copies.get(volume)
    {
        return copy.clone();
    }
    if let Some(spare) = operation.details.staged_in.get(volume) {
        return spare.clone();
    }
    let suffix: String = operation.id.as_str().chars().take(8).collect();
    format!("{volume}.{suffix}").parse().unwrap_or_else(|_| {
        let position = operation.volumes.keys().take_while(|name| *name != volume).count();
        let suffix = format!("-{position}.{suffix}");
        let mut name = volume.as_str().to_owned();
        while name.len() + suffix.len() > limits::FILE_NAME_BYTES_MAX {
            name.pop();
        }
        (name + &suffix).parse().expect("the name was shortened to fit")
    })
}
