//! The TAP device that connects an encrypted tunnel to a network's bridge.

use super::socket::wait_ready;
use rustix::event::PollFlags;
use std::io;
use tun_rs::{DeviceBuilder, Layer, SyncDevice};

/// A TAP device, which the kernel removes when this is dropped.
pub(super) struct Tap(SyncDevice);

// === impl Tap ===

impl Tap {
    /// Creates a device with this name in the thread's network namespace.
    pub(super) fn open(name: &str) -> io::Result<Tap> {
        let device = DeviceBuilder::new().name(name).layer(Layer::L2).offload(true).inherit_enable_state();
        let device = device.build_sync().map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => {
                io::Error::other("/dev/net/tun does not exist on this host: load the kernel module `tun`")
            }
            _ => io::Error::new(error.kind(), format!("/dev/net/tun: {error}")),
        })?;
        device.set_nonblocking(true)?;
        Ok(Tap(device))
    }

    /// Reads the next frame with its offload header. If no frame is queued, waits up to a second for one. It then
    /// returns `None` even if a frame has arrived, so the caller must call again.
    pub(super) fn read<'a>(&self, buffer: &'a mut [u8]) -> io::Result<Option<&'a [u8]>> {
        match rustix::io::read(&self.0, &mut *buffer) {
            Ok(len) => Ok(Some(&buffer[..len])),
            Err(rustix::io::Errno::AGAIN | rustix::io::Errno::INTR) => wait_ready(&self.0, PollFlags::IN).map(|_| None),
            Err(error) => Err(error.into()),
        }
    }

    /// Passes a frame to the kernel. A rejected frame is dropped.
    pub(super) fn write(&self, frame: &[u8]) {
        if let Err(error) = rustix::io::write(&self.0, frame) {
            tracing::trace!(%error, "failed to deliver a packet received on an encrypted overlay network");
        }
    }
}
