use super::*;
use crate::driver::KnownNetwork;
use crate::keeper::{Connection, Keeper, StandIn};
use crate::testing::{id, network, nothing, put_container_on, put_network};
use std::path::PathBuf;
use tempfile::TempDir;

/// A data path without a kernel, as daemons see it.
struct Machine {
    dir: TempDir,
    daemons: Arc<Daemons>,
    state: watch::Sender<Arc<State>>,
    trouble: watch::Sender<Option<FabricError>>,
    tasks: Tasks,
}

/// Gives this address, whatever is wished for.
struct Giver(&'static str);

#[async_trait]
impl Addresses for Giver {
    async fn give(&self, _: AddressWish) -> Result<IpNet, String> {
        Ok(self.0.parse().unwrap())
    }
}

/// A daemon that follows the machine's data path.
struct Daemon {
    told: watch::Sender<Option<Arc<Wanted>>>,
    heard: watch::Sender<bool>,
    connection: Connection,
    tasks: Tasks,
}

impl Machine {
    fn start(unavailable: Option<&str>) -> Machine {
        let (dir, daemons, tasks) = (TempDir::new().unwrap(), Arc::<Daemons>::default(), Tasks::new());
        let (state, trouble) = (watch::Sender::default(), watch::Sender::default());
        let listener = UnixListener::bind(dir.path().join("s")).unwrap();
        let follow = Follow {
            unavailable: unavailable.map(str::to_owned),
            is_supervised: false,
            state: state.subscribe(),
            trouble: trouble.subscribe(),
        };
        tasks.spawn("daemons", Arc::clone(&daemons).serve(listener, follow, tasks.clone()));
        Machine { dir, daemons, state, trouble, tasks }
    }

    fn socket(&self) -> PathBuf {
        self.dir.path().join("s")
    }

    async fn connect(&self, gives: &'static str) -> Result<Daemon, String> {
        let (told, heard, tasks) = (watch::Sender::new(None), watch::Sender::new(false), Tasks::new());
        let stand_in: StandIn = Box::new(|_| Box::pin(async { Ok(()) }));
        let keeper = Keeper { socket: self.socket(), start: Box::new(|| Ok(())), stand_in };
        let follow = (told.subscribe(), heard.subscribe());
        let connection = keeper.connect(follow.0, follow.1, Arc::new(Giver(gives)), &tasks).await?;
        Ok(Daemon { told, heard, connection, tasks })
    }

    /// Waits until this is wanted of the data path.
    async fn wants(&self, is_it: impl Fn(&Wanted) -> bool) {
        let mut wanted = self.daemons.wanted();
        wanted.wait_for(|wanted| wanted.as_ref().is_some_and(|wanted| is_it(wanted))).await.unwrap();
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        self.tasks.stop();
    }
}

impl Daemon {
    /// What managers say.
    fn tell(&self, wanted: &Wanted) {
        self.told.send_replace(Some(Arc::new(wanted.clone())));
        self.heard.send_replace(true);
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        self.tasks.stop();
    }
}

fn wish() -> AddressWish {
    AddressWish { network: id(1), address: None, is_ipv6: false }
}

fn with_network() -> State {
    let known = KnownNetwork::from(&network(1, "front", "10.0.1.0/24"));
    State { networks: [("n".to_owned(), known)].into(), ..State::default() }
}

#[tokio::test]
async fn a_data_path_goes_on_without_its_daemon_until_nothing_is_left() {
    let machine = Machine::start(None);
    assert!(machine.daemons.give(wish()).await.unwrap_err().contains("is not running"), "nobody was there yet");

    let first = machine.connect("10.0.1.5/24").await.unwrap();
    let mut wanted = nothing();
    put_network(&mut wanted, 1, "front", "10.0.1.0/24");
    first.tell(&wanted);
    machine.wants(|now| *now == wanted).await;
    assert_eq!(machine.daemons.give(wish()).await, Ok("10.0.1.5/24".parse().unwrap()));
    machine.state.send_replace(Arc::new(with_network()));
    let (mut state, mut trouble) = (first.connection.state.clone(), first.connection.trouble.clone());
    state.wait_for(|state| **state == with_network()).await.unwrap();
    machine.trouble.send_replace(Some(FabricError::new("do it", "no")));
    trouble.wait_for(Option::is_some).await.unwrap();

    let (daemons, state) = (Arc::clone(&machine.daemons), machine.state.subscribe());
    let unneeded = machine.tasks.spawn("unneeded", async move { assert!(!daemons.unneeded(state).await) });
    drop(first);
    // Whoever wants an address meanwhile has it from the next one.
    let daemons = Arc::clone(&machine.daemons);
    let given = async move { daemons.give(wish()).await };
    let (given, next) = tokio::join!(given, machine.connect("10.0.1.6/24"));
    assert!(given.is_ok());
    assert_eq!(machine.daemons.wanted().borrow().as_deref(), Some(&wanted), "all goes on as it was");

    let next = next.unwrap();
    // What it remembers is older than what the data path knows.
    next.told.send_replace(Some(Arc::new(Wanted::nothing("192.0.2.9".parse().unwrap(), 1))));
    assert!(machine.daemons.give(wish()).await.is_ok(), "it is heard");
    assert_eq!(machine.daemons.wanted().borrow().as_deref(), Some(&wanted));
    next.tell(&nothing());
    machine.wants(|wanted| wanted.networks.is_empty()).await;
    drop(next);
    machine.daemons.first.subscribe().wait_for(Option::is_none).await.unwrap();
    assert!(!unneeded.is_finished(), "the engine still has a network");
    machine.state.send_replace(Arc::default());
    unneeded.await.unwrap();
}

#[tokio::test]
async fn nodes_on_one_machine_share_its_data_path() {
    let machine = Machine::start(None);
    let one = machine.connect("10.0.1.5/24").await.unwrap();
    let two = machine.connect("10.0.1.6/24").await.unwrap();
    let told = |at: &str, number| {
        let mut wanted = Wanted::nothing(at.parse().unwrap(), 4789);
        let network = put_network(&mut wanted, number, "front", "10.0.1.0/24");
        put_container_on(&mut wanted, &network, "127.0.77.3", (1, number), "c", "10.0.1.9", true);
        wanted
    };
    one.tell(&told("127.0.77.1", 1));
    two.tell(&told("127.0.77.2", 2));
    machine.wants(|wanted| wanted.networks.len() == 2).await;
    let wanted = machine.daemons.wanted().borrow().clone().unwrap();
    let nodes = wanted.endpoints.values().map(|endpoint| endpoint.data_path);
    assert_eq!(nodes.collect::<Vec<_>>(), [wanted.data_path; 2], "whoever is on a loopback address is here");

    // What the engine has beside tasks is one node's business.
    machine.state.send_replace(Arc::new(with_network()));
    let (mut first, mut second) = (one.connection.state.clone(), two.connection.state.clone());
    first.wait_for(|state| **state == with_network()).await.unwrap();
    assert_eq!(*second.borrow_and_update(), Arc::default());
    drop(one);
    second.wait_for(|state| **state == with_network()).await.unwrap();
    assert_eq!(machine.daemons.give(wish()).await, Ok("10.0.1.6/24".parse().unwrap()));
}

#[tokio::test]
async fn daemons_hear_why_there_is_no_data_path() {
    let machine = Machine::start(Some("no nft"));
    assert_eq!(machine.connect("10.0.1.5/24").await.err().as_deref(), Some("no nft"));
}
