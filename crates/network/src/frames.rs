//! Framing for local inter-process messages: MessagePack with a length prefix.

use serde::Serialize;
use serde::de::DeserializeOwned;
use std::io;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

/// Large enough for the desired state of the largest swarm.
const MAX_MESSAGE_BYTES: usize = 1 << 30;

/// Reads the next message. This is not cancel-safe: a canceled read loses the position in the stream.
///
/// # Errors
/// Fails if the stream ends or the message is invalid.
pub async fn read<T: DeserializeOwned>(from: &mut (impl AsyncRead + Unpin)) -> io::Result<T> {
    let length = usize::try_from(from.read_u32().await?).unwrap_or(usize::MAX);
    if length > MAX_MESSAGE_BYTES {
        return Err(io::Error::new(
            io::ErrorKind::InvalidData,
            format!("an inter-process message of {length} bytes exceeds the 1 GiB limit"),
        ));
    }
    let mut bytes = vec![0; length];
    from.read_exact(&mut bytes).await?;
    model::persisted::decode(&bytes).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
}

/// Writes a message.
///
/// # Errors
/// Fails if the stream is closed or the message is too large.
pub async fn write<T: Serialize>(to: &mut (impl AsyncWrite + Unpin), message: &T) -> io::Result<()> {
    let bytes = model::persisted::encode(message).map_err(io::Error::other)?;
    let length = u32::try_from(bytes.len()).ok().filter(|_| bytes.len() <= MAX_MESSAGE_BYTES);
    to.write_u32(length.ok_or_else(|| io::Error::other("an inter-process message exceeds the 1 GiB limit"))?).await?;
    to.write_all(&bytes).await
}
