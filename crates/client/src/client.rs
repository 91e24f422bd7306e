//! The client itself: choice of endpoints, retries and authentication.

use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use http::Uri;
use http::uri::PathAndQuery;
use proto::etcdserverpb::{AuthenticateRequest, AuthenticateResponse};
use tokio::time::{Instant, sleep, sleep_until, timeout_at};
use tokio_stream::Stream;
use tonic::client::Grpc;
use tonic::codec::Streaming;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::{Code, Request, Response, Status};
use tonic_prost::ProstCodec;

use crate::call::Call;
use crate::codec::BytesCodec;
use crate::config::{Config, Credentials};
use crate::connection::Connection;
use crate::endpoint::Endpoint;
use crate::error::{AttemptError, ClientError, EndpointFailure, Failure, FailureKind};
use crate::race::ConnectionRace;
use crate::token::{self, SharedAuthToken, TokenState};

/// How many tokens in a row a call replaces before it reports the refusal.
const TOKEN_RENEWALS_MAX: usize = 3;
/// A member that has worked on a call for this long had accepted its token.
const TOKEN_ACCEPTED_AFTER: Duration = Duration::from_secs(1);
/// The pause after all endpoints have failed. It doubles each time, from the minimum to the maximum.
const BACKOFF_MIN: Duration = Duration::from_millis(25);
const BACKOFF_MAX: Duration = Duration::from_millis(500);

/// Asks a member to refuse the request at once if it knows no leader.
pub(crate) const HAS_LEADER: &str = "hasleader";
/// That refusal. Nothing was executed.
const NO_LEADER: &str = "etcdserver: no leader";
/// The answer of a member that serves no clients, and has not executed the request.
const NOT_SERVING: &str = "there is no connection available";
/// The header with the cause of that.
pub(crate) const REASON: &str = "kvorum-reason";
/// A learner's response to most requests. Nothing was executed.
const LEARNER_UNSUPPORTED: &str = "etcdserver: rpc not supported for learner";

/// A client of one cluster. Clones share their connections and their token.
#[derive(Clone, Debug)]
pub struct Client {
    config: Arc<Config>,
    targets: Arc<[Arc<EndpointConnection>]>,
    next_index: Arc<AtomicUsize>,
    token: Arc<SharedAuthToken>,
    /// Sent with every call.
    metadata: Vec<(&'static str, MetadataValue<Ascii>)>,
}

/// The future of a call on a connection.
type CallFuture<T> = Pin<Box<dyn Future<Output = Result<T, Status>> + Send>>;

/// An endpoint with its connection, which is opened on first use.
#[derive(Debug)]
struct EndpointConnection {
    endpoint: Endpoint,
    origin: Uri,
    connection: tokio::sync::Mutex<Option<Connection>>,
    /// Held during a login here, so that other calls wait for its token. A member that hangs delays no login at another one.
    login: tokio::sync::Mutex<()>,
    /// Set once it has refused a login because it serves no clients. A member that has lost its directory still gives a token on
    /// request, which is valid only there, and so must not replace the shared one.
    local_token: OnceLock<SharedAuthToken>,
}

impl Client {
    /// Creates a client. Connections are opened when they are needed.
    pub fn new(config: Config) -> Self {
        let targets = config
            .endpoints
            .iter()
            .map(|endpoint| Arc::new(EndpointConnection::new(endpoint.clone())))
            .collect();
        let token = SharedAuthToken::default();
        // Ignore a token that cannot be sent in a header: members would reject it anyway.
        if let Some(signed) = config.token.as_ref().and_then(|signed| signed.parse().ok()) {
            token.set(TokenState::Valid(signed));
        }
        Self {
            config: Arc::new(config),
            targets,
            next_index: Arc::new(AtomicUsize::new(0)),
            token: Arc::new(token),
            metadata: Vec::new(),
        }
    }

    /// The endpoints, in the given order.
    pub fn endpoints(&self) -> impl Iterator<Item = &Endpoint> {
        self.targets.iter().map(|target| &target.endpoint)
    }

    /// Whether TLS is used for endpoints without a scheme.
    pub fn prefers_tls(&self) -> bool {
        self.config.prefers_tls
    }

    pub(crate) fn config(&self) -> &Config {
        &self.config
    }

    pub(crate) fn token(&self) -> &SharedAuthToken {
        self.local_token().unwrap_or(&self.token)
    }

    fn local_token(&self) -> Option<&SharedAuthToken> {
        let [target] = &*self.targets else { return None };
        target.local_token.get()
    }

    /// A client for a single endpoint of the same cluster. Shares existing connections.
    #[must_use]
    pub fn for_endpoint(&self, endpoint: &Endpoint) -> Self {
        let known = self.targets.iter().find(|target| target.endpoint == *endpoint);
        let target = known.map_or_else(|| Arc::new(EndpointConnection::new(endpoint.clone())), Arc::clone);
        Self { targets: Arc::new([target]), ..self.clone() }
    }

    /// A client that leaves it to the members to refuse a large request. Shares existing connections.
    #[must_use]
    pub fn without_request_limit(&self) -> Self {
        let config = Config { request_bytes_max: usize::MAX, ..Config::clone(&self.config) };
        Self { config: Arc::new(config), ..self.clone() }
    }

    /// A client of another user. Shares existing connections.
    #[must_use]
    pub fn with_credentials(&self, credentials: Credentials) -> Self {
        let config = Config { credentials: Some(credentials), token: None, ..Config::clone(&self.config) };
        Self { config: Arc::new(config), token: Arc::default(), ..self.clone() }
    }

    /// A client whose snapshots may lack acknowledged writes, and so need no quorum.
    #[must_use]
    pub fn allowing_stale_snapshots(&self) -> Self {
        let mut client = self.clone();
        client.metadata.push(("kvorum-allow-stale", MetadataValue::from_static("true")));
        client
    }

    /// A client that does not log in, which needs a quorum, but sends the password with its calls. Members accept that only for
    /// a snapshot. It has its own metadata key, because etcd would log it as an invalid token. `None` without credentials.
    pub fn without_login(&self) -> Option<Self> {
        let mut password = token::basic_authorization(self.config.credentials.as_ref()?)?;
        password.set_sensitive(true);
        let mut client = Self::new(Config {
            endpoints: self.endpoints().cloned().collect(),
            credentials: None,
            token: None,
            ..Config::clone(&self.config)
        });
        client.metadata.clone_from(&self.metadata);
        client.metadata.push(("kvorum-credentials", password));
        Some(client)
    }

    /// Sends a request and waits for the response, at most for `timeout`.
    pub async fn call<C: Call>(
        &self,
        request: C,
        timeout: Option<Duration>,
    ) -> Result<C::Reply, ClientError> {
        let (bytes, bytes_max) = (request.encoded_len(), self.config.request_bytes_max);
        if bytes > bytes_max {
            // The text of Go's client.
            let text = format!("trying to send message larger than max ({bytes} vs. {bytes_max})");
            return Err(ClientError::Refused(Status::resource_exhausted(text)));
        }
        // A member that is cut off from the others would let the request wait until it is too late to ask another one.
        let needs_leader = self.targets.len() > 1 && request.needs_leader();
        let message = request.encode_to_vec().into();
        drop(request);
        let reply = self.call_encoded(C::PATH, message, needs_leader, C::REPEATABLE, timeout).await?;
        prost::Message::decode(reply)
            .map_err(|error| ClientError::Refused(Status::internal(error.to_string())))
    }

    /// Neither generic nor an `async fn`, so that it is compiled once, and not for each method in each crate.
    fn call_encoded(
        &self,
        path: &'static str,
        message: Bytes,
        needs_leader: bool,
        repeatable: bool,
        timeout: Option<Duration>,
    ) -> Pin<Box<dyn Future<Output = Result<Bytes, ClientError>> + Send + '_>> {
        Box::pin(self.with_retries(timeout, repeatable, move |mut grpc, token, left| {
            let mut request = self.build_request(path, message.clone(), token, left);
            if needs_leader {
                request.metadata_mut().insert(HAS_LEADER, MetadataValue::from_static("true"));
            }
            Box::pin(async move {
                wait_ready(&mut grpc).await?;
                grpc.unary(request, PathAndQuery::from_static(path), BytesCodec)
                    .await
                    .map(Response::into_inner)
            })
        }))
    }

    /// Opens a stream. Errors after that must be handled by the caller. If it `needs_leader`, it ends when the member
    /// has lost contact to the leader, so that the caller can open it at another member.
    pub(crate) async fn open_stream<Q, A, S>(
        &self,
        path: &'static str,
        needs_leader: bool,
        outgoing: impl Fn() -> S + Send + Sync,
        timeout: Option<Duration>,
    ) -> Result<Streaming<A>, ClientError>
    where
        Q: prost::Message + Send + Sync + 'static,
        A: prost::Message + Default + Send + 'static,
        S: Stream<Item = Q> + Send + 'static,
    {
        // The current token may have expired, which some members report only after the stream was opened.
        self.discard_token();
        self.open_stream_with_current_token(path, needs_leader, outgoing, timeout).await
    }

    /// Makes the next call log in, if there are credentials.
    pub(crate) fn discard_token(&self) {
        if self.config.credentials.is_some() {
            self.token().set(TokenState::Missing);
        }
    }

    /// Like [`Self::open_stream`], for a caller that handles a refusal of the token in the open stream.
    pub(crate) async fn open_stream_with_current_token<Q, A, S>(
        &self,
        path: &'static str,
        needs_leader: bool,
        outgoing: impl Fn() -> S + Send + Sync,
        timeout: Option<Duration>,
    ) -> Result<Streaming<A>, ClientError>
    where
        Q: prost::Message + Send + Sync + 'static,
        A: prost::Message + Default + Send + 'static,
        S: Stream<Item = Q> + Send + 'static,
    {
        self.with_retries(timeout, true, |mut grpc, token, _left| {
            // `timeout` only applies to opening the stream, so do not send it to the member as a timeout.
            let mut request = self.build_request(path, outgoing(), token, None);
            if needs_leader {
                request.metadata_mut().insert(HAS_LEADER, MetadataValue::from_static("true"));
            }
            Box::pin(async move {
                let path = PathAndQuery::from_static(path);
                wait_ready(&mut grpc).await?;
                let reply = grpc.streaming(request, path, ProstCodec::<Q, A>::default()).await;
                reply.map(Response::into_inner)
            })
        })
        .await
    }

    /// Tries endpoints until one responds or refuses the request, or the time is up.
    async fn with_retries<T>(
        &self,
        timeout: Option<Duration>,
        repeatable: bool,
        handler: impl Fn(Grpc<Connection>, TokenState, Option<Duration>) -> CallFuture<T> + Send + Sync,
    ) -> Result<T, ClientError> {
        let deadline = timeout.map(|timeout| Instant::now() + timeout);
        let (mut retries, mut race) = (RetryState::default(), ConnectionRace::new(self.targets.len()));
        loop {
            let Some((target, connection)) = until(deadline, self.connect(&mut race)).await else {
                for number in race.pending {
                    retries.record_failure(&self.targets[number], Failure::other("no connection in time"));
                }
                return Err(retries.into_deadline_error(false));
            };
            let mut sent_at = None;
            let attempt = async {
                let grpc = self.grpc_client(target, connection.map_err(AttemptError::NotSent)?);
                let token = self.authenticate(target, grpc.clone()).await?;
                sent_at = Some(Instant::now());
                let left = deadline.map(|deadline| deadline.saturating_duration_since(Instant::now()));
                handler(grpc, token, left).await.map_err(AttemptError::from)
            };
            let outcome = until(deadline, attempt).await;
            let error = match outcome {
                Some(Ok(reply)) => return Ok(reply),
                Some(Err(error)) => error,
                None => {
                    let sent = sent_at.is_some();
                    let failure = if sent {
                        Failure::other("no answer in time")
                    } else {
                        Failure::new(FailureKind::LoginTimeout, "no answer to the login in time")
                    };
                    retries.record_failure(target, failure);
                    return Err(retries.into_deadline_error(sent && !repeatable));
                }
            };
            // A call that waits for a lock outlasts any number of tokens.
            if sent_at.is_some_and(|at| at.elapsed() >= TOKEN_ACCEPTED_AFTER) {
                retries.token_renewals = 0;
            }
            self.retry_or_fail(target, error, repeatable, &mut retries)?;
            if retries.since_backoff >= self.targets.len() {
                let pause = retries.next_backoff();
                if deadline.is_some_and(|deadline| deadline <= Instant::now() + pause) {
                    sleep_until(deadline.unwrap_or_else(Instant::now)).await;
                    return Err(retries.into_deadline_error(false));
                }
                sleep(pause).await;
            }
        }
    }

    /// Decides whether to retry after a failure; otherwise returns the error.
    fn retry_or_fail(
        &self,
        target: &EndpointConnection,
        error: AttemptError,
        repeatable: bool,
        retries: &mut RetryState,
    ) -> Result<(), ClientError> {
        match error {
            AttemptError::NotSent(failure) => retries.record_failure(target, failure),
            AttemptError::Broken(failure) if repeatable => retries.record_failure(target, failure),
            AttemptError::Broken(failure) => {
                return Err(ClientError::Broken { failure: failure.at(target.endpoint.to_string()) });
            }
            AttemptError::Credentials(status) | AttemptError::Refused(status)
                if self.should_skip_learner(target, &status, retries) =>
            {
                retries.record_failure(target, Failure::other(status.message()));
            }
            AttemptError::Refused(status) if status.message() == NOT_SERVING => {
                let reason = status.metadata().get(REASON).and_then(|reason| reason.to_str().ok());
                retries.record_failure(target, Failure::other(reason.unwrap_or(NOT_SERVING)));
            }
            AttemptError::Refused(status) if self.targets.len() > 1 && status.message() == NO_LEADER => {
                retries.record_failure(target, Failure::other(status.message()));
            }
            AttemptError::Credentials(status) => {
                return Err(ClientError::Credentials(Box::new(ClientError::Refused(status))));
            }
            AttemptError::Refused(status)
                if status.code() == Code::PermissionDenied
                    && matches!(self.token().state(), TokenState::AuthDisabled)
                    && !retries.has_sent_v2_password =>
            {
                retries.has_sent_v2_password = true;
                self.token().sends_v2_password.store(true, Ordering::Relaxed);
            }
            AttemptError::Refused(status) => {
                if retries.token_renewals < TOKEN_RENEWALS_MAX && self.should_renew_token(&status) {
                    retries.token_renewals += 1;
                    self.discard_token();
                    return Ok(());
                }
                let passes = repeatable && is_transient(&status);
                if !passes {
                    return Err(ClientError::Refused(status));
                }
                retries.record_failure(target, Failure::other(status.message()));
            }
        }
        Ok(())
    }

    /// Whether the token was refused, and a new one can be requested.
    pub(crate) fn should_renew_token(&self, status: &Status) -> bool {
        self.config.credentials.is_some() && token::is_token_error(status)
    }

    /// Whether the request was refused because this endpoint is a learner, while another one may be a voter.
    fn should_skip_learner(
        &self,
        target: &EndpointConnection,
        status: &Status,
        retries: &RetryState,
    ) -> bool {
        let place = target.endpoint.to_string();
        let learners = retries
            .failures
            .iter()
            .filter(|known| known.reason == LEARNER_UNSUPPORTED && known.place != place);
        status.message() == LEARNER_UNSUPPORTED && learners.count() + 1 < self.targets.len()
    }

    /// Round robin over the endpoints, until one has a connection or has failed.
    async fn connect(
        &self,
        race: &mut ConnectionRace<Connection>,
    ) -> (&EndpointConnection, Result<Connection, Failure>) {
        loop {
            let number = self.next_index.fetch_add(1, Ordering::Relaxed) % self.targets.len().max(1);
            let target = self.targets.get(number).expect("a client has at least one endpoint");
            if let Some(open) =
                target.connection.try_lock().ok().and_then(|known| known.clone()).filter(Connection::is_open)
            {
                return (target, Ok(open));
            }
            let (target, config) = (Arc::clone(target), Arc::clone(&self.config));
            race.start(number, async move { target.connection(&config).await });
            if let Some((number, connection)) = race.next().await {
                return (&self.targets[number], connection);
            }
        }
    }

    fn grpc_client(&self, target: &EndpointConnection, connection: Connection) -> Grpc<Connection> {
        Grpc::with_origin(connection, target.origin.clone())
            .max_encoding_message_size(self.config.request_bytes_max)
            .max_decoding_message_size(self.config.reply_bytes_max)
    }

    /// Adds the token and the timeout to a request.
    fn build_request<M>(
        &self,
        path: &str,
        message: M,
        token: TokenState,
        left: Option<Duration>,
    ) -> Request<M> {
        let mut request = Request::new(message);
        if let Some(left) = left {
            request.set_timeout(left);
        }
        for (key, value) in &self.metadata {
            request.metadata_mut().insert(*key, value.clone());
        }
        let token = match token {
            TokenState::Valid(token) => Some(token),
            TokenState::AuthDisabled => {
                // The refusal of a snapshot arrives after its stream was opened, and is not retried.
                let is_wanted =
                    self.token().sends_v2_password.load(Ordering::Relaxed) || path.ends_with("/Snapshot");
                self.config.credentials.as_ref().filter(|_| is_wanted).and_then(token::basic_authorization)
            }
            TokenState::Missing => None,
        };
        if let Some(token) = token {
            request.metadata_mut().insert(token::METADATA_KEY, token);
        }
        request
    }

    /// Authenticates, if there are credentials and no token yet. Returns the token, because another call may discard the
    /// shared one at any time.
    async fn authenticate(
        &self,
        target: &EndpointConnection,
        mut grpc: Grpc<Connection>,
    ) -> Result<TokenState, AttemptError> {
        let local = self.local_token();
        let slot = local.unwrap_or(&self.token);
        let Some(credentials) = &self.config.credentials else { return Ok(slot.state()) };
        let known = || Some(slot.state()).filter(|state| !matches!(state, TokenState::Missing));
        if let Some(state) = known() {
            return Ok(state);
        }
        let _one_at_a_time = target.login.lock().await;
        if let Some(state) = known() {
            return Ok(state);
        }
        let request =
            AuthenticateRequest { name: credentials.name.clone(), password: credentials.password.clone() };
        let mut request = Request::new(request);
        if self.targets.len() > 1 {
            request.metadata_mut().insert(HAS_LEADER, MetadataValue::from_static("true"));
        } else if local.is_some() {
            request.metadata_mut().insert("kvorum-sole-endpoint", MetadataValue::from_static("true"));
        }
        let path = PathAndQuery::from_static(AuthenticateRequest::PATH);
        let codec = ProstCodec::<AuthenticateRequest, AuthenticateResponse>::default();
        grpc.ready().await.map_err(|lost| AttemptError::NotSent(Failure::of_root_cause(&lost)))?;
        match grpc.unary(request, path, codec).await.map_err(AttemptError::from) {
            Ok(reply) => {
                let token = reply.into_inner().token.parse().map_err(|_| {
                    AttemptError::Credentials(Status::internal("the member returned an invalid token"))
                })?;
                let state = TokenState::Valid(token);
                slot.set(state.clone());
                Ok(state)
            }
            Err(AttemptError::Refused(status)) if token::is_auth_disabled(&status) => {
                slot.set(TokenState::AuthDisabled);
                Ok(TokenState::AuthDisabled)
            }
            // The request itself was not sent yet, so another member can be asked.
            Err(AttemptError::Refused(status)) if status.code() == Code::Unavailable => {
                if let ([target], NOT_SERVING) = (&*self.targets, status.message()) {
                    target.local_token.get_or_init(SharedAuthToken::default);
                }
                let reason = status.metadata().get(REASON).and_then(|reason| reason.to_str().ok());
                Err(AttemptError::NotSent(Failure::other(reason.unwrap_or(status.message()))))
            }
            Err(AttemptError::Refused(status)) => Err(AttemptError::Credentials(status)),
            Err(AttemptError::Broken(failure)) => Err(AttemptError::NotSent(failure)),
            Err(other) => Err(other),
        }
    }
}

impl EndpointConnection {
    fn new(endpoint: Endpoint) -> Self {
        let authority = endpoint.authority().to_owned();
        let origin = Uri::builder().scheme("http").authority(authority).path_and_query("/").build();
        Self {
            endpoint,
            origin: origin.unwrap_or_default(),
            connection: tokio::sync::Mutex::new(None),
            login: tokio::sync::Mutex::new(()),
            local_token: OnceLock::new(),
        }
    }

    /// Returns the connection, reconnecting if necessary.
    async fn connection(&self, config: &Config) -> Result<Connection, Failure> {
        let mut connection = self.connection.lock().await;
        if let Some(connection) = connection.as_ref().filter(|connection| connection.is_open()) {
            return Ok(connection.clone());
        }
        *connection = None;
        let opened = Connection::open(&self.endpoint, config).await?;
        Ok(connection.insert(opened).clone())
    }
}

/// The failed attempts of a call.
#[derive(Debug, Default)]
struct RetryState {
    failures: Vec<EndpointFailure>,
    since_backoff: usize,
    backoffs: u32,
    /// The tokens that were refused since anything else happened.
    token_renewals: usize,
    has_sent_v2_password: bool,
}

impl RetryState {
    /// Records a failure. Only the last one of each endpoint is kept.
    fn record_failure(&mut self, target: &EndpointConnection, failure: Failure) {
        self.since_backoff += 1;
        self.token_renewals = 0;
        let failure = failure.at(target.endpoint.to_string());
        match self.failures.iter_mut().find(|known| known.place == failure.place) {
            Some(known) => *known = failure,
            None => self.failures.push(failure),
        }
    }

    fn next_backoff(&mut self) -> Duration {
        self.since_backoff = 0;
        let pause = BACKOFF_MIN.saturating_mul(1 << self.backoffs.min(10)).min(BACKOFF_MAX);
        self.backoffs += 1;
        pause
    }

    fn into_deadline_error(self, may_have_happened: bool) -> ClientError {
        ClientError::Deadline { failures: self.failures, may_have_happened }
    }
}

/// Whether a member cannot serve the request now, but it or another one may soon.
fn is_transient(status: &Status) -> bool {
    // The lock and election services keep the text of such an error, but lose its code.
    const TEXTS: [&str; 4] = [
        NO_LEADER,
        "etcdserver: leader changed",
        "etcdserver: request timed out",
        "etcdserver: server stopped",
    ];
    status.code() == Code::Unavailable
        || status.code() == Code::Unknown && TEXTS.iter().any(|text| status.message().starts_with(text))
}

async fn until<T>(deadline: Option<Instant>, work: impl Future<Output = T>) -> Option<T> {
    match deadline {
        Some(deadline) => timeout_at(deadline, work).await.ok(),
        None => Some(work.await),
    }
}

async fn wait_ready(grpc: &mut Grpc<Connection>) -> Result<(), Status> {
    grpc.ready().await.map_err(|lost| Status::from_error(Box::new(lost)))
}
