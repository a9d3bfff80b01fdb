//! The actor that owns the listening sockets and the HTTP worker threads.
//!
//! Accepting connections on the worker threads would make new connections slightly cheaper, but
//! would require custom code for connection limits and graceful shutdown.
//! `restapi.thread_pool_size` has no effect, because no request waits for a thread.

use crate::auth::conditions::ALLOWLIST_ENTRY_IGNORED;
use crate::auth::{Access, AccessOptions, SharedAccess};
use crate::connection::{self, ListenerTls, SharedTls};
use crate::headers::SharedHeaders;
use crate::listener::bind_sockets;
use crate::operations::State;
use crate::operations::background::Background;
use crate::options::ApiOptions;
use crate::requests::SharedRequests;
use crate::stand_in::{self, StandInState};
use crate::targets::SeenMembers;
use crate::witness::{self, Witness};
use crate::{PublishedStatus, routes, worker};
use actix::{
    Actor, ActorContext, ActorFutureExt, AsyncContext, Context, Handler, Message, ResponseFuture,
    SpawnHandle, WrapFuture,
};
use actix_http::HttpService;
use actix_server::{Server, ServerBuilder, ServerHandle};
use actix_service::{IntoServiceFactory, ServiceFactoryExt, fn_service, map_config};
use actix_web::dev::AppConfig;
use actix_web::{App, web};
use arc_swap::{ArcSwap, ArcSwapOption};
use pgherd_api::headers::AllHeaders;
use pgherd_messages::events::EventFeed;
use pgherd_messages::store_manager::ManagedStore;
use pgherd_types::{err, log_error};
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::time::Duration;

/// The sockets are bound on creation, so that an address in use is detected before the node starts
/// working.
pub struct ApiServer {
    addresses: Vec<SocketAddr>,
    server: Option<Server>,
    handle: ServerHandle,
    access: SharedAccess,
    headers: SharedHeaders,
    tls: SharedTls,
    feed: EventFeed,
    access_wanted: AccessOptions,
    names_looked_up: Option<SpawnHandle>,
}

/// Changes the access rules. Host names in them are resolved again.
#[derive(Message, Clone, Debug)]
#[rtype(result = "()")]
pub struct ChangeAccess(pub AccessOptions);

/// Changes the added headers.
#[derive(Message, Clone, Debug)]
#[rtype(result = "()")]
pub struct ChangeHeaders(pub AllHeaders);

/// Changes the certificates for new connections. This cannot turn TLS on or off.
#[derive(Message, Clone, Debug)]
#[rtype(result = "()")]
pub struct ChangeTls(pub ListenerTls);

/// Stops listening, finishes running requests and closes the connections.
#[derive(Message, Clone, Copy, Debug)]
#[rtype(result = "()")]
pub struct StopServing;

/// What the actor shares with the HTTP threads.
type Shared = (SharedAccess, SharedHeaders, SharedTls, EventFeed);

fn shared(options: &ApiOptions, feed: EventFeed) -> Shared {
    (
        Arc::new(ArcSwap::from_pointee(Access::without_names(
            &options.access,
        ))),
        SharedHeaders::from(ArcSwap::from_pointee(options.headers.clone())),
        SharedTls::from(ArcSwapOption::from_pointee(options.tls.clone())),
        feed,
    )
}

impl ApiServer {
    /// Binds the sockets. Requires a running actix system. Requests are served once the actor has
    /// started. `requests` may be set later.
    pub fn bind(
        options: &ApiOptions,
        status: PublishedStatus,
        feed: EventFeed,
        requests: SharedRequests,
    ) -> io::Result<Self> {
        let shared = shared(options, feed);
        let (access, headers, tls, feed) = shared.clone();
        let state = State {
            status,
            requests,
            access,
            feed,
            headers,
            tls,
            background: Background::default(),
            seen_members: SeenMembers::default(),
        };
        Self::bind_app(options, shared, move |app| {
            routes::configure(app, state.clone())
        })
    }

    /// Like `bind`, for a node without a database.
    pub fn bind_witness(
        options: &ApiOptions,
        (scope, name): (&str, &str),
        store: ManagedStore,
    ) -> io::Result<Self> {
        let shared = shared(options, EventFeed::default());
        let (_, headers, tls, _) = shared.clone();
        let state = Witness {
            scope: scope.to_owned(),
            name: name.to_owned(),
            store,
            tls,
            headers,
        };
        Self::bind_app(options, shared, move |app| {
            witness::configure(app, state.clone())
        })
    }

    /// Like `bind`, for the stand-in of a dead agent.
    pub fn bind_stand_in(options: &ApiOptions, state: StandInState) -> io::Result<Self> {
        let shared = shared(options, EventFeed::default());
        let headers = options.headers.clone();
        Self::bind_app(options, shared, move |app| {
            stand_in::configure(app, state.clone(), headers.clone())
        })
    }

    fn bind_app(
        options: &ApiOptions,
        (access, headers, tls, feed): Shared,
        app: impl Fn(&mut web::ServiceConfig) + Send + Clone + 'static,
    ) -> io::Result<Self> {
        let server = Server::build()
            .workers(options.workers)
            .max_concurrent_connections(options.max_connections)
            .shutdown_timeout(options.stop_timeout_s)
            .disable_signals();
        let explain = |e: io::Error| {
            io::Error::new(
                e.kind(),
                err!(
                    "could not listen on {}:{} for the REST API",
                    options.host,
                    options.port,
                    source = e,
                    hint = "check restapi.listen"
                ),
            )
        };
        let listeners =
            bind_sockets(&options.host, options.port, options.backlog).map_err(explain)?;
        let addresses = listeners
            .iter()
            .map(TcpListener::local_addr)
            .collect::<Result<_, _>>()
            .map_err(explain)?;
        let serve =
            |server, listener| serve_on(server, listener, (options, tls.clone()), app.clone());
        let server = listeners
            .into_iter()
            .try_fold(server, serve)
            .map_err(explain)?
            .run();
        Ok(Self {
            addresses,
            handle: server.handle(),
            server: Some(server),
            access,
            headers,
            tls,
            feed,
            access_wanted: options.access.clone(),
            names_looked_up: None,
        })
    }

    pub fn addresses(&self) -> &[SocketAddr] {
        &self.addresses
    }

    /// Host names in the allowlist match no client until they are resolved.
    fn look_up_names(&mut self, ctx: &mut Context<Self>) {
        let looked_up = Access::with_names(self.access_wanted.clone()).into_actor(self);
        let stored = looked_up.map(|(access, ignored), server, _| {
            ALLOWLIST_ENTRY_IGNORED.set_all(ignored);
            server.access.store(Arc::new(access));
        });
        let before = self.names_looked_up.replace(ctx.spawn(stored));
        before.map(|before| ctx.cancel_future(before));
    }
}

impl Actor for ApiServer {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        let Some(server) = self.server.take() else {
            return;
        };
        let how = if self.tls.load().is_some() {
            " with TLS"
        } else {
            ""
        };
        log::info!("REST API listens on {}{how}", list(&self.addresses));
        ctx.spawn(server.into_actor(self).map(|ended, _, ctx| {
            if let Err(e) = ended {
                log_error!(
                    target: "critical",
                    "the REST API stopped: {e}",
                    hint = "restart pgherd"
                );
            }
            ctx.stop();
        }));
        self.look_up_names(ctx);
    }
}

impl Handler<ChangeAccess> for ApiServer {
    type Result = ();

    fn handle(&mut self, ChangeAccess(wanted): ChangeAccess, ctx: &mut Self::Context) {
        self.access.store(Arc::new(Access::without_names(&wanted)));
        self.access_wanted = wanted;
        self.look_up_names(ctx);
    }
}

impl Handler<ChangeHeaders> for ApiServer {
    type Result = ();

    fn handle(&mut self, ChangeHeaders(headers): ChangeHeaders, _: &mut Self::Context) {
        self.headers.store(Arc::new(headers));
    }
}

impl Handler<ChangeTls> for ApiServer {
    type Result = ();

    fn handle(&mut self, ChangeTls(tls): ChangeTls, _: &mut Self::Context) {
        if self.tls.load().is_some() {
            self.tls.store(Some(Arc::new(tls)));
        }
    }
}

impl Handler<StopServing> for ApiServer {
    type Result = ResponseFuture<()>;

    fn handle(&mut self, _: StopServing, _: &mut Self::Context) -> Self::Result {
        self.feed.close(); // open event streams would block the shutdown
        Box::pin(self.handle.stop(true))
    }
}

/// Serves one socket, only with HTTP/1.1: `HttpServer` would also offer HTTP/2 with TLS.
fn serve_on(
    server: ServerBuilder,
    listener: TcpListener,
    (options, tls): (&ApiOptions, SharedTls),
    app: impl Fn(&mut web::ServiceConfig) + Send + Clone + 'static,
) -> io::Result<ServerBuilder> {
    let address = listener.local_addr()?;
    let (keep_alive, head_timeout) = (options.keep_alive, options.client_request_timeout);
    let (also_plain, handshake_timeout) = (options.also_plain, options.handshake_timeout);
    let stopping = server.graceful_shutdown_signal();
    server.listen(format!("api-{address}"), listener, move || {
        worker::mark_http_worker();
        let (tls, stopping) = (tls.clone(), stopping.clone());
        let app = App::new()
            .configure(app.clone())
            .into_factory()
            .map_err(|e: actix_web::Error| e.error_response());
        let http = HttpService::build()
            .graceful_shutdown_signal(move || {
                let stopping = stopping.clone();
                async move { stopping.notified().await }
            })
            .keep_alive(keep_alive)
            .client_request_timeout(head_timeout)
            .client_disconnect_timeout(DISCONNECT_TIMEOUT)
            .local_addr(address)
            .on_connect_ext(connection::remember)
            .h1(map_config(app, |_| AppConfig::default()));
        fn_service(move |tcp| connection::open(tcp, tls.load_full(), also_plain, handshake_timeout))
            .and_then(http)
    })
}

/// How long a client may take to close its side.
const DISCONNECT_TIMEOUT: Duration = Duration::from_secs(1);

fn list(addresses: &[SocketAddr]) -> String {
    addresses
        .iter()
        .map(ToString::to_string)
        .collect::<Vec<_>>()
        .join(", ")
}

#[cfg(test)]
mod tests;
