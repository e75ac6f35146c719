//! Tests of the encryption stage that a manager sends while it is behind the leader.

use crate::common::{Manager, Session, cluster};
use model::{Cluster, EncryptionStage, Timestamp};
use rpc::proto::dispatcher::AssignmentsRequest;
use std::sync::Arc;
use store::{Change, Changes, LocalStore, ProposeError, ReadError, Snapshot, StoreClient, Transaction};

/// A store that has yet to apply the switch to `Required`.
struct LaggingStore {
    store: Arc<LocalStore>,
    has_leader: bool,
}

#[async_trait::async_trait]
impl StoreClient for LaggingStore {
    fn local(&self) -> Snapshot {
        self.store.local()
    }
    async fn current(&self) -> Result<Snapshot, ReadError> {
        if !self.has_leader {
            return std::future::pending().await;
        }
        if self.local().cluster().unwrap().encryption != EncryptionStage::Required {
            enter(&self.store, EncryptionStage::Required).await;
        }
        Ok(self.local())
    }
    async fn propose(&self, transaction: Transaction) -> Result<u64, ProposeError> {
        self.store.propose(transaction).await
    }
    fn changes(&self) -> Changes {
        self.store.changes()
    }
}

async fn enter(store: &LocalStore, encryption: EncryptionStage) {
    let change = Change::Put(Cluster { encryption, encryption_since: Timestamp(2), ..cluster() }.into());
    store.propose(Transaction { changes: vec![change], ..Transaction::default() }).await.unwrap();
}

/// Returns the first stage that a node gets from a manager whose own state has `local`.
async fn first_stage(manager: Manager, local: EncryptionStage) -> EncryptionStage {
    enter(&manager.store, local).await;
    let mut client = manager.client(1);
    let session = Session::open(&mut client).await.unwrap();
    session.keep_alive(&manager.tasks);
    let request = AssignmentsRequest { session_id: session.id.clone(), ..Default::default() };
    let mut stream = client.assignments(request).await.unwrap().into_inner();
    let message = tokio::time::timeout(std::time::Duration::from_secs(10), stream.message()).await;
    EncryptionStage::ALL[message.unwrap().unwrap().unwrap().encryption_stage as usize]
}

// Promise: encryption-stages
#[tokio::test(start_paused = true)]
async fn manager_skips_the_stages_that_it_missed() {
    let manager = Manager::start_with(|store| Arc::new(LaggingStore { store, has_leader: true })).await;
    assert_eq!(first_stage(manager, EncryptionStage::Off).await, EncryptionStage::Required);
}

#[tokio::test(start_paused = true)]
async fn manager_without_a_leader_sends_its_own_stage() {
    let manager = Manager::start_with(|store| Arc::new(LaggingStore { store, has_leader: false })).await;
    assert_eq!(first_stage(manager, EncryptionStage::Sending).await, EncryptionStage::Sending);
}
