//! A daemon's way to its data path.

use super::build;
use super::told::News;
use super::wire::{FromDaemon, FromDataPath, Welcome};
use crate::driver::{Addresses, State};
use crate::{FabricError, Wanted, frames};
use futures::future::BoxFuture;
use ipnet::IpNet;
use seams::Tasks;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::UnixStream;
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, timeout};

/// For a data path that is there to say who it is.
const ANSWER_LIMIT: Duration = Duration::from_secs(5);
/// For a data path to be started and to answer.
const START_LIMIT: Duration = Duration::from_secs(15);
/// For a service manager to start it again, before the daemon does.
const OTHERS_FIRST: Duration = Duration::from_millis(500);
/// Between two starts, of which one has found another there that was about to end.
const START_AGAIN: Duration = Duration::from_secs(2);
/// Between two tries to reach it.
const PAUSE: Duration = Duration::from_millis(20);
/// For a data path to end that nobody needs.
const RETIRE_LIMIT: Duration = Duration::from_secs(10);
/// For the daemon to duplicate the DNS sockets of a data path that it replaces.
const STAND_IN_LIMIT: Duration = Duration::from_secs(10);
/// Answers that wait to be written.
const ANSWERS_MAX: usize = 64;

/// Starts to answer DNS queries for the data path with this process id.
pub type StandIn = Box<dyn Fn(i32) -> BoxFuture<'static, io::Result<()>> + Send + Sync>;

/// Where the data path is, and how it is started.
pub struct Keeper {
    /// Its socket.
    pub socket: PathBuf,
    /// Starts it. One that finds another there ends.
    pub start: Box<dyn Fn() -> io::Result<()> + Send + Sync>,
    /// Runs before a data path of another build is asked to exit.
    pub stand_in: StandIn,
}

/// What the data path says to a daemon, for as long as the daemon's tasks run.
#[derive(Debug)]
pub struct Connection {
    /// What the engine has.
    pub state: watch::Receiver<Arc<State>>,
    /// Why the kernel is not as it should be; `None` while it is.
    pub trouble: watch::Receiver<Option<FabricError>>,
}

/// A connection, and who is at its other end.
type Reached = (UnixStream, Welcome);

struct Client {
    keeper: Keeper,
    wanted: watch::Receiver<Option<Arc<Wanted>>>,
    heard: watch::Receiver<bool>,
    addresses: Arc<dyn Addresses>,
    state: watch::Sender<Arc<State>>,
    trouble: watch::Sender<Option<FabricError>>,
    tasks: Tasks,
}

// === impl Keeper ===

impl Keeper {
    /// Connects to the data path, which is started where it is not there. From then on it is told what is `wanted`, and asks for
    /// `addresses`. One that was told already goes on with that until managers are `heard`, as a daemon that is started again remembers
    /// what was a moment before its end. Then it is started again, too, if it is another program's.
    ///
    /// # Errors
    /// Why this machine has none.
    pub async fn connect(
        self,
        wanted: watch::Receiver<Option<Arc<Wanted>>>,
        heard: watch::Receiver<bool>,
        addresses: Arc<dyn Addresses>,
        tasks: &Tasks,
    ) -> Result<Connection, String> {
        let reached = self.reach(false).await?;
        let (state, trouble) = (watch::Sender::default(), watch::Sender::new(None));
        let connection = Connection { state: state.subscribe(), trouble: trouble.subscribe() };
        let client = Client { keeper: self, wanted, heard, addresses, state, trouble, tasks: tasks.clone() };
        tasks.spawn("data path followed", client.run(reached));
        Ok(connection)
    }

    /// Keeps DNS available while the data path is replaced. A failure does not prevent the upgrade.
    async fn prepare_replacement(&self, data_path: &UnixStream) {
        let stand_in = async {
            let pid = data_path.peer_cred()?.pid().ok_or(ErrorKind::NotFound)?;
            timeout(STAND_IN_LIMIT, (self.stand_in)(pid)).await?
        };
        if let Err(error) = stand_in.await {
            tracing::warn!(
                %error,
                "cannot share the data path's DNS sockets, which requires Linux 5.6 and ptrace permission; lookups in \
                 containers may fail briefly while it is replaced"
            );
        }
    }

    /// A connection. Where others may start it, they come first.
    async fn reach(&self, others_first: bool) -> Result<Reached, String> {
        let since = Instant::now();
        let (mut start_at, mut is_started) = (since + OTHERS_FIRST, false);
        loop {
            let why = match timeout(ANSWER_LIMIT, welcome(&self.socket)).await {
                Ok(Ok((_, Welcome { unavailable: Some(why), .. }))) => return Err(why),
                Ok(Ok(reached)) => return Ok(reached),
                Ok(Err(error)) => error.to_string(),
                Err(_) => "it says nothing".to_owned(),
            };
            if since.elapsed() >= START_LIMIT {
                return Err(format!("its data path does not answer at {}: {why}", self.socket.display()));
            }
            // An exiting data path closes its connections before it removes its socket. Tunnels are down from then on.
            let is_gone = !others_first && !is_started && !self.socket.exists();
            if is_gone || Instant::now() >= start_at {
                (self.start)().map_err(|error| format!("its data path cannot be started: {error}"))?;
                (start_at, is_started) = (Instant::now() + START_AGAIN, true);
            }
            sleep(PAUSE).await;
        }
    }
}

async fn welcome(socket: &Path) -> io::Result<Reached> {
    let mut stream = UnixStream::connect(socket).await?;
    match frames::read(&mut stream).await? {
        FromDataPath::Welcome(welcome) => Ok((stream, welcome)),
        _ => Err(io::Error::other("it does not say who it is")),
    }
}

/// Has a data path that no daemon uses forget all that managers have told. It takes that back and ends, unless containers are still on
/// its networks; `false` then.
pub async fn retire(socket: &Path) -> io::Result<bool> {
    let mut stream = match timeout(ANSWER_LIMIT, welcome(socket)).await {
        Ok(Ok((stream, _))) => stream,
        // None was there.
        Ok(Err(error)) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::ConnectionRefused) => {
            return Ok(true);
        }
        Ok(Err(error)) => return Err(error),
        Err(_) => return Err(ErrorKind::TimedOut.into()),
    };
    frames::write(&mut stream, &FromDaemon::Told(Box::new(News::between(&nothing(), &nothing())))).await?;
    drop(stream);
    let since = Instant::now();
    while socket.exists() && since.elapsed() < RETIRE_LIMIT {
        sleep(PAUSE).await;
    }
    Ok(!socket.exists())
}

/// What a data path has heard from a daemon that has said nothing yet.
pub(super) fn nothing() -> Wanted {
    Wanted::nothing(IpAddr::V4(Ipv4Addr::UNSPECIFIED), 0)
}

// === impl Client ===

impl Client {
    async fn run(mut self, mut reached: Reached) {
        let mut may_be_replaced = true;
        loop {
            let (stream, welcome) = reached;
            let replaces = may_be_replaced && welcome.build != build();
            let (is_told, is_supervised) = (welcome.is_told, welcome.is_supervised);
            if let Err(error) = self.follow(stream, is_told, replaces).await {
                match replaces {
                    true => tracing::info!("this node's networks go on with the daemon's program"),
                    false => {
                        tracing::warn!(%error, "the data path of this node's networks is gone; it is started again")
                    }
                }
            }
            // Two daemons of different programs on one machine would do it by turns.
            may_be_replaced = false;
            reached = loop {
                match self.keeper.reach(is_supervised).await {
                    Ok(reached) => break reached,
                    Err(why) => {
                        tracing::warn!(why, "this node's networks are not looked after");
                        self.trouble.send_replace(Some(FabricError::new("look after this node's networks", why)));
                        sleep(START_AGAIN).await;
                    }
                }
            };
        }
    }

    async fn follow(&mut self, stream: UnixStream, is_told: bool, replaces: bool) -> io::Result<()> {
        let (reader, writer) = stream.into_split();
        let (answer, answers) = mpsc::channel(ANSWERS_MAX);
        let mut wanted = self.wanted.clone();
        wanted.mark_changed();
        let say = Say { wanted, heard: self.heard.clone(), answers, waits: is_told, replaces };
        tokio::select! {
            biased;
            ended = self.listen(reader, answer) => ended,
            ended = say.to(writer, &self.keeper) => ended,
        }
    }

    async fn listen(
        &self,
        mut reader: OwnedReadHalf,
        answer: mpsc::Sender<(u64, Result<IpNet, String>)>,
    ) -> io::Result<()> {
        loop {
            match frames::read(&mut reader).await? {
                FromDataPath::Welcome(..) => {}
                FromDataPath::State(state) => drop(self.state.send_replace(state)),
                FromDataPath::Trouble(trouble) => drop(self.trouble.send_replace(trouble)),
                FromDataPath::Give(number, wish) => {
                    let (addresses, answer) = (Arc::clone(&self.addresses), answer.clone());
                    self.tasks.spawn("an address wished for", async move {
                        let given = addresses.give(wish).await;
                        // The data path may be gone.
                        let _unheard = answer.send((number, given)).await;
                    });
                }
            }
        }
    }
}

/// What a daemon has to say over a connection.
struct Say {
    wanted: watch::Receiver<Option<Arc<Wanted>>>,
    heard: watch::Receiver<bool>,
    answers: mpsc::Receiver<(u64, Result<IpNet, String>)>,
    /// Nothing is told before managers are heard.
    waits: bool,
    /// What would be told is told to a new data path.
    replaces: bool,
}

// === impl Say ===

impl Say {
    /// Tells what is new of what is wanted, and answers.
    async fn to(mut self, mut writer: OwnedWriteHalf, keeper: &Keeper) -> io::Result<()> {
        let (mut told, mut ends) = (Arc::new(nothing()), false);
        loop {
            let message = tokio::select! {
                biased;
                Some((number, given)) = self.answers.recv() => FromDaemon::Given(number, given),
                () = is_heard(&mut self.heard), if self.waits => {
                    self.waits = false;
                    continue;
                }
                Ok(()) = self.wanted.changed(), if !self.waits && !ends => {
                    let Some(now) = self.wanted.borrow_and_update().clone() else { continue };
                    ends = self.replaces;
                    if ends {
                        keeper.prepare_replacement(writer.as_ref()).await;
                        // It answers those who wait, and ends.
                        FromDaemon::End
                    } else {
                        let news = News::between(&told, &now);
                        told = now;
                        FromDaemon::Told(Box::new(news))
                    }
                }
                else => return Ok(()),
            };
            frames::write(&mut writer, &message).await?;
        }
    }
}

/// Waits until managers have spoken.
async fn is_heard(heard: &mut watch::Receiver<bool>) {
    if heard.wait_for(|heard| *heard).await.is_err() {
        // They never do to a daemon that stops.
        std::future::pending().await
    }
}
