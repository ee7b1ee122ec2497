//! Positioned reads and writes on threads that may block.
use std::io::{self, IoSlice};
use std::sync::Arc;

use bytes::Bytes;
use straightway_buffer::PooledBuffer;

use crate::device::Device;
use crate::io::pool::BlockingPool;
use crate::io::{Completion, IoEngine, IoGuard};

/// The portable I/O backend, which runs blocking reads and writes on a thread pool.
pub(crate) struct StandardEngine {
    name: &'static str,
    device: Arc<dyn Device>,
    pool: Arc<BlockingPool>,
}

impl StandardEngine {
    pub(crate) fn new(
        name: &'static str,
        device: Arc<dyn Device>,
        pool: Arc<BlockingPool>,
    ) -> Self {
        Self { name, device, pool }
    }

    fn start<T: Send + 'static>(
        &self,
        work: impl FnOnce(&dyn Device) -> io::Result<T> + Send + 'static,
    ) -> Completion<T> {
        let (sender, completion) = Completion::pair();
        let device = self.device.clone();
        // Drop the pool's future. The job still runs, and sends its result to `completion`.
        drop(self.pool.run(move || drop(sender.send(work(&*device)))));
        completion
    }
}

impl IoEngine for StandardEngine {
    fn name(&self) -> &'static str {
        self.name
    }

    fn write(&self, buffers: Vec<Bytes>, offset: u64, guard: IoGuard) -> Completion<()> {
        self.start(move |device| {
            let slices: Vec<IoSlice<'_>> =
                buffers.iter().map(|buffer| IoSlice::new(buffer)).collect();
            let result = device.write_vectored_at(&slices, offset);
            drop(guard);
            result
        })
    }

    fn read(&self, mut buffer: PooledBuffer, offset: u64, len: usize) -> Completion<PooledBuffer> {
        self.start(move |device| {
            buffer.set_len(len).map_err(io::Error::other)?;
            device.read_at(&mut buffer, offset)?;
            Ok(buffer)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use straightway_buffer::{LargeBufferPool, PoolConfig};

    /// A device whose writes wait until the test releases them.
    struct Gated(crossbeam_channel::Receiver<()>);

    impl Device for Gated {
        fn len(&self) -> u64 {
            1 << 20
        }

        fn read_at(&self, _: &mut [u8], _: u64) -> io::Result<()> {
            Ok(())
        }

        fn write_at(&self, _: &[u8], _: u64) -> io::Result<()> {
            self.0.recv().map_err(io::Error::other)
        }

        fn sync(&self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn a_write_keeps_its_segment_after_its_caller_gave_up() {
        let (let_go, gate) = crossbeam_channel::bounded(1);
        let pool = Arc::new(BlockingPool::new(1).expect("a thread"));
        let engine = StandardEngine::new("standard", Arc::new(Gated(gate)), pool.clone());
        let buffer = LargeBufferPool::new(PoolConfig::default()).acquire(4096).expect("a buffer");
        let segment = Arc::new(());
        let completion = engine.write(vec![buffer.freeze()], 0, segment.clone());
        // The upload is given up; its write is not done.
        drop(completion);
        assert_eq!(Arc::strong_count(&segment), 2, "the segment is still held");
        let_go.send(()).expect("the write goes on");
        // Ends the pool's thread once it has done everything.
        drop((engine, pool));
        assert_eq!(Arc::strong_count(&segment), 1);
    }
}
