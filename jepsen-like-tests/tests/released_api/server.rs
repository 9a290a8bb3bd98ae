//! The public API of `kelson-server` in release 0.1.0.

use std::borrow::Cow;
use std::collections::HashSet;
use std::ffi::OsStr;
use std::fmt::Display;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use kelson_proto::etcdserverpb::{
    AlarmRequest, AlarmResponse, AuthStatusRequest, AuthStatusResponse, AuthenticateRequest,
    AuthenticateResponse, CompactionRequest, CompactionResponse, DefragmentRequest, DefragmentResponse,
    DeleteRangeRequest, DeleteRangeResponse, DowngradeRequest, DowngradeResponse, HashKvRequest,
    HashKvResponse, HashRequest, HashResponse, LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest,
    LeaseKeepAliveResponse, LeaseLeasesRequest, LeaseLeasesResponse, LeaseRevokeRequest, LeaseRevokeResponse,
    LeaseTimeToLiveRequest, LeaseTimeToLiveResponse, MemberAddRequest, MemberAddResponse, MemberListRequest,
    MemberListResponse, MemberPromoteRequest, MemberPromoteResponse, MemberRemoveRequest,
    MemberRemoveResponse, MemberUpdateRequest, MemberUpdateResponse, MoveLeaderRequest, MoveLeaderResponse,
    PutRequest, PutResponse, RangeRequest, RangeResponse, RangeStreamResponse, ResponseHeader, StatusRequest,
    StatusResponse, TxnRequest, TxnResponse, WatchCreateRequest, WatchRequest, WatchResponse,
};
use kelson_proto::health::{HealthCheckRequest, HealthCheckResponse};
use kelson_proto::v3electionpb::{
    CampaignRequest, CampaignResponse, LeaderRequest, LeaderResponse, ProclaimRequest, ProclaimResponse,
    ResignRequest, ResignResponse,
};
use kelson_proto::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};
use kelson_raft::meters::{Counter, Histogram};
use kelson_raft::node::{BootstrapMember, Node};
use kelson_server::config::feature_gates::{FeatureGates, Gate, Stage};
use kelson_server::config::file::Setting;
use kelson_server::config::flags::{Flag, Kind, Standing, Value};
use kelson_server::config::founding::Founding;
use kelson_server::config::go_value::GoDuration;
use kelson_server::config::grammar::{Arity, CommandLine, Given, GrammarError};
use kelson_server::config::note::Note;
use kelson_server::config::security::{KeyPairFiles, PolicySettings, Security, TlsSettings, TlsVersion};
use kelson_server::config::urls::{Scheme, Url};
use kelson_server::config::values::Values;
use kelson_server::config::{
    AutoCompaction, ClusterSettings, Config, Ending, Keepalive, Listen, Loaded, LogFormat, LogLevel,
    LogOutput, LogSettings, feature_gates, file, flags, go_value, grammar, identity, urls, usage,
};
use kelson_server::data_dir::{DataDir, Identity, Recorded};
use kelson_server::http::connection::{Grpc, Http2Settings, Site, SiteBody, Stop};
use kelson_server::http::health::{Check, Probe};
use kelson_server::http::listener::{Accepted, Listener, TlsSite};
use kelson_server::http::member::{Running, Starting};
use kelson_server::http::metrics::{Facts, Text};
use kelson_server::http::query::Query;
use kelson_server::http::stream::Socket;
use kelson_server::http::{Endpoints, Reply, Surface};
use kelson_server::lease::{KeepAliveAnswer, LeaseCounts, LeaseError, LeaseKeeper, TimeToLiveAnswer};
use kelson_server::server::ServerError;
use kelson_server::services::front::Front;
use kelson_server::services::grpc::inbound::{Decoded, Messages};
use kelson_server::services::grpc::meter::{CallMeter, GrpcMeters, Method, MethodMeters, Shape, Tally};
use kelson_server::services::grpc::outbound::ReplyBody;
use kelson_server::services::grpc::{inbound, meter, outbound};
use kelson_server::services::kv::{LongReply, RangeReply};
use kelson_server::services::request_meters::{ByFate, RequestKind, RequestMeters};
use kelson_server::services::{
    ServiceContext, auth, cluster, election, health, kv, lock, maintenance, quota,
};
use kelson_server::signals::Signals;
use kelson_server::status::{ClientError, Code};
use kelson_server::tls::peers::PeerTransport;
use kelson_server::tls::{Acceptor, Endpoint, Policy, Rejected, Rejections};
use kelson_server::watch::testing::fan_out::FanOut;
use kelson_server::watch::{
    WatchCounts, WatchHub, WatchOptions, WatchRequestError, WatchRequests, WatchResponses, WatchStream,
    testing,
};
use kelson_server::{config, convert, data_dir, logging, notify, offline, server, services, tls, version};
use kelson_storage::applied::{Applied, Deleted, RangeResult, TxnApplied};
use kelson_storage::command::{AlarmAction, AlarmKind, Command, DeleteRange, Put, Range, Txn};
use kelson_storage::error::Fault;
use kelson_storage::store::{MemberRecord, ReadError, StoreReader};
use prost::Message;

use crate::released_api::any;

async fn crate_root() {
    #[cfg(debug_assertions)]
    use kelson_server::fail_points as _;
    use kelson_server::{http as _, lease as _, signals as _, status as _, watch as _};
}

async fn config() {
    use kelson_server::config::{Limits as _, founding as _, note as _, security as _, values as _};
    let _ = AutoCompaction::Periodic(any::<Duration>());
    let _ = AutoCompaction::Revisions(any::<u64>());
    let _: &String = &any::<ClusterSettings>().initial_cluster;
    let _: &String = &any::<ClusterSettings>().token;
    let _: &bool = &any::<ClusterSettings>().joins_existing;
    let _: &Vec<Url> = &any::<ClusterSettings>().advertise_peer_urls;
    let _: &Duration = &any::<ClusterSettings>().heartbeat;
    let _: &Duration = &any::<ClusterSettings>().election_timeout;
    let _: &bool = &any::<ClusterSettings>().pre_vote;
    let _: &Option<AutoCompaction> = &any::<ClusterSettings>().auto_compaction;
    let _: &Option<u64> = &any::<ClusterSettings>().quota_backend_bytes;
    let _: &String = &any::<Config>().name;
    let _: &PathBuf = &any::<Config>().data_dir;
    let _: &Option<PathBuf> = &any::<Config>().wal_dir;
    let _: &ClusterSettings = &any::<Config>().cluster;
    let _: &Listen = &any::<Config>().listen;
    let _: &Security = &any::<Config>().security;
    let _: &Vec<Url> = &any::<Config>().advertise_client_urls;
    let _: &kelson_server::config::Limits = &any::<Config>().limits;
    let _: &Keepalive = &any::<Config>().keepalive;
    let _: &u64 = &any::<Config>().snapshot_count;
    let _: &u64 = &any::<Config>().snapshot_catchup_entries;
    let _: &u64 = &any::<Config>().max_wals;
    let _: &u64 = &any::<Config>().cache_bytes;
    let _: &Duration = &any::<Config>().watch_progress_notify_interval;
    let _: &Duration = &any::<Config>().warning_apply_duration;
    let _: &Duration = &any::<Config>().warning_unary_request_duration;
    let _: &bool = &any::<Config>().extensive_metrics;
    let _: &bool = &any::<Config>().unsafe_no_fsync;
    let _: &LogSettings = &any::<Config>().log;
    let _: &FeatureGates = &any::<Config>().feature_gates;
    let _ = Ending::Version;
    let _ = Ending::Help;
    let _ = Ending::Syntax(any::<String>());
    let _ = Ending::Shadowed {
        variable: any::<String>(),
    };
    let _ = Ending::Invalid(any::<String>());
    let _: &Option<Duration> = &any::<Keepalive>().interval;
    let _: &Option<Duration> = &any::<Keepalive>().timeout;
    let _: &usize = &any::<kelson_server::config::Limits>().max_txn_ops;
    let _: &usize = &any::<kelson_server::config::Limits>().max_request_bytes;
    let _: &u32 = &any::<kelson_server::config::Limits>().max_concurrent_streams;
    let _: &Vec<Url> = &any::<Listen>().peer;
    let _: &Vec<Url> = &any::<Listen>().client;
    let _: &Vec<Url> = &any::<Listen>().client_http;
    let _: &Vec<Url> = &any::<Listen>().metrics;
    let _: &bool = &any::<Listen>().reuse_port;
    let _: &Config = &any::<Loaded>().config;
    let _: &Vec<Note> = &any::<Loaded>().notes;
    let _ = LogFormat::Json;
    let _ = LogFormat::Console;
    let _ = LogLevel::Debug;
    let _ = LogLevel::Info;
    let _ = LogLevel::Warn;
    let _ = LogLevel::Error;
    let _ = LogLevel::Fatal;
    let _ = LogOutput::Stderr;
    let _ = LogOutput::Stdout;
    let _ = LogOutput::File(any::<PathBuf>());
    let _: &LogLevel = &any::<LogSettings>().level;
    let _: &LogFormat = &any::<LogSettings>().format;
    let _: &Vec<LogOutput> = &any::<LogSettings>().outputs;
    let _: Option<IpAddr> = config::default_route_address();
    async fn load<A0: FnOnce() -> Option<IpAddr>>() {
        let _: Result<Loaded, Ending> =
            config::load(any::<&[String]>(), any::<&[(String, String)]>(), any::<A0>());
    }
}

async fn config_feature_gates() {
    let _: Result<FeatureGates, String> = FeatureGates::parse(any::<&str>());
    let _: bool = FeatureGates::enabled(any::<&FeatureGates>(), any::<&str>());
    let _: () = FeatureGates::set(any::<&mut FeatureGates>(), any::<&str>(), any::<bool>());
    let _: (&'static Gate, bool) = FeatureGates::iter(any::<&FeatureGates>()).next().unwrap();
    let _: Result<(), String> = FeatureGates::validate(any::<&FeatureGates>());
    let _: &[Gate] = feature_gates::GATES;
    let _: &&'static str = &any::<Gate>().name;
    let _: &Stage = &any::<Gate>().stage;
    let _: &bool = &any::<Gate>().default;
    let _: &Option<&'static str> = &any::<Gate>().without_effect;
    let _: &&'static str = &any::<Gate>().former_flag;
    let _ = Stage::Alpha;
    let _ = Stage::Beta;
}

async fn config_file() {
    let _: &String = &any::<Setting>().key;
    let _: &Option<String> = &any::<Setting>().flag;
    let _: &String = &any::<Setting>().text;
    let _: Result<Vec<Setting>, String> = file::parse(any::<&str>());
}

async fn config_flags() {
    let _: &&'static str = &any::<Flag>().name;
    let _: &Kind = &any::<Flag>().kind;
    let _: &&'static str = &any::<Flag>().default;
    let _: &Standing = &any::<Flag>().standing;
    let _: &&'static str = &any::<Flag>().usage;
    let _: Arity = Flag::arity(any::<&Flag>());
    let _: Result<Value, String> = Flag::read(any::<&Flag>(), any::<&str>());
    let _: Value = Flag::default_value(any::<&Flag>());
    let _ = Kind::Bool;
    let _ = Kind::Int;
    let _ = Kind::Uint;
    let _ = Kind::Uint32;
    let _ = Kind::Duration;
    let _ = Kind::Text;
    let _ = Kind::Urls;
    let _ = Kind::UrlsOrNone;
    let _ = Kind::OneOf(any::<&'static [&'static str]>());
    let _ = Kind::Gates;
    let _ = Kind::Discarded;
    let _ = Standing::Served;
    let _ = Standing::WithoutEffect(any::<&'static str>());
    let _ = Standing::NotServed;
    let _: &[(&str, &[Flag])] = flags::TABLE;
    let _ = Value::Bool(any::<bool>());
    let _ = Value::Int(any::<i64>());
    let _ = Value::Uint(any::<u64>());
    let _ = Value::Duration(any::<GoDuration>());
    let _ = Value::Text(any::<String>());
    let _ = Value::Urls(any::<Vec<Url>>());
    let _ = Value::Gates(any::<FeatureGates>());
    let _: &'static Flag = flags::all().next().unwrap();
    let _: Option<&'static Flag> = flags::find(any::<&str>());
    let _: Option<&'static Flag> = flags::renamed(any::<&str>());
}

async fn config_founding() {
    let _: &u64 = &any::<Founding>().member_id;
    let _: &u64 = &any::<Founding>().cluster_id;
    let _: &Vec<BootstrapMember> = &any::<Founding>().members;
    let _: Result<Founding, String> = Founding::new(any::<&str>(), any::<&ClusterSettings>());
}

async fn config_go_value() {
    let _: &i64 = &any::<GoDuration>().0;
    let _: Duration = GoDuration::length(any::<GoDuration>());
    let _: Result<bool, String> = go_value::parse_bool(any::<&str>());
    let _: Result<GoDuration, String> = go_value::parse_duration(any::<&str>());
    let _: Result<i64, String> = go_value::parse_int(any::<&str>());
    let _: Result<u64, String> = go_value::parse_uint(any::<&str>());
    let _: Result<u32, String> = go_value::parse_uint32(any::<&str>());
}

async fn config_grammar() {
    let _ = Arity::Boolean;
    let _ = Arity::Valued;
    let _: &Vec<Given> = &any::<CommandLine>().flags;
    let _: &Option<String> = &any::<CommandLine>().stray;
    let _: &String = &any::<Given>().name;
    let _: &String = &any::<Given>().value;
    let _ = GrammarError::Help;
    let _ = GrammarError::Syntax(any::<String>());
    let _ = GrammarError::Unknown(any::<String>());
    let _ = GrammarError::ValueMissing(any::<String>());
    let _ = GrammarError::Value(any::<String>());
    async fn parse<A0: Fn(&str) -> Option<Arity>, A1: Fn(&str, &str) -> Result<(), String>>() {
        let _: Result<CommandLine, GrammarError> =
            grammar::parse(any::<&[String]>(), any::<A0>(), any::<A1>());
    }
}

async fn config_identity() {
    let _: u64 = identity::cluster_id(any::<&[u64]>());
    let _: u64 = identity::member_id(any::<&[Url]>(), any::<&str>());
}

async fn config_note() {
    let _ = Note::VariableUsed {
        name: any::<String>(),
        value: any::<String>(),
    };
    let _ = Note::VariableUnknown {
        name: any::<String>(),
    };
    let _ = Note::FileSettingUsed {
        key: any::<String>(),
        value: any::<String>(),
    };
    let _ = Note::FileKeyUnknown { key: any::<String>() };
    let _ = Note::WithoutEffect {
        setting: any::<String>(),
        reason: any::<&'static str>(),
    };
    let _ = Note::Renamed {
        former: any::<String>(),
        present: any::<String>(),
    };
    let _ = Note::NameIsDefault;
    let _ = Note::DataDirDefaulted {
        data_dir: any::<String>(),
    };
    let _ = Note::CertificateUnused {
        kind: any::<&'static str>(),
        url: any::<String>(),
    };
    let _ = Note::AutoTlsIgnored {
        kind: any::<&'static str>(),
    };
    let _ = Note::SuitesLeftOut {
        suites: any::<Vec<String>>(),
    };
    let _ = Note::HostDetected {
        host: any::<String>(),
    };
    let _: () = Note::log(any::<&Note>());
}

async fn config_security() {
    let _: &PathBuf = &any::<KeyPairFiles>().certificate;
    let _: &PathBuf = &any::<KeyPairFiles>().key;
    let _: &TlsVersion = &any::<PolicySettings>().min;
    let _: &Option<TlsVersion> = &any::<PolicySettings>().max;
    let _: &Vec<String> = &any::<PolicySettings>().cipher_suites;
    let _: &TlsSettings = &any::<Security>().client;
    let _: &TlsSettings = &any::<Security>().peer;
    let _: &PolicySettings = &any::<Security>().policy;
    let _: &u64 = &any::<Security>().self_signed_years;
    let _: &Option<KeyPairFiles> = &any::<TlsSettings>().key_pair;
    let _: &Option<KeyPairFiles> = &any::<TlsSettings>().client_key_pair;
    let _: &Option<PathBuf> = &any::<TlsSettings>().trusted_ca_file;
    let _: &Option<PathBuf> = &any::<TlsSettings>().revoked_file;
    let _: &Vec<String> = &any::<TlsSettings>().allowed_cns;
    let _: &Vec<String> = &any::<TlsSettings>().allowed_hostnames;
    let _: &bool = &any::<TlsSettings>().self_signed;
    let _: &bool = &any::<TlsSettings>().skip_client_san_verification;
    let _ = TlsVersion::Tls12;
    let _ = TlsVersion::Tls13;
}

async fn config_urls() {
    let _ = Scheme::Http;
    let _ = Scheme::Https;
    let _ = Scheme::Unix;
    let _ = Scheme::Unixs;
    let _: &'static str = Scheme::name(any::<Scheme>());
    let _: Result<Url, String> = Url::parse(any::<&str>());
    let _: Result<Vec<Url>, String> = Url::parse_list(any::<&str>());
    let _: &str = Url::as_str(any::<&Url>());
    let _: Scheme = Url::scheme(any::<&Url>());
    let _: bool = Url::is_tls(any::<&Url>());
    let _: bool = Url::is_tcp(any::<&Url>());
    let _: &str = Url::authority(any::<&Url>());
    let _: &str = Url::host(any::<&Url>());
    let _: &str = Url::port(any::<&Url>());
    let _: Url = Url::with_host(any::<&Url>(), any::<IpAddr>());
    let _: Result<SocketAddr, String> = Url::bind_address(any::<&Url>());
    let _: std::io::Result<Vec<SocketAddr>> = Url::resolve(any::<&Url>());
    let _: String = urls::join(any::<&[Url]>());
}

async fn config_usage() {
    let _: String = usage::usage();
    let _: String = usage::version();
}

async fn config_values() {
    let _: Result<Values, Ending> = Values::read(any::<&[String]>(), any::<&[(String, String)]>());
    let _: Vec<Note> = Values::take_notes(any::<&mut Values>());
    let _: bool = Values::is_given(any::<&Values>(), any::<&str>());
    let _: bool = Values::bool(any::<&Values>(), any::<&str>());
    let _: i64 = Values::int(any::<&Values>(), any::<&str>());
    let _: u64 = Values::uint(any::<&Values>(), any::<&str>());
    let _: GoDuration = Values::duration(any::<&Values>(), any::<&str>());
    let _: String = Values::text(any::<&Values>(), any::<&str>());
    let _: Vec<Url> = Values::urls(any::<&Values>(), any::<&str>());
    let _: FeatureGates = Values::feature_gates(any::<&Values>());
}

async fn convert() {
    let _: Result<AlarmAction, ClientError> = convert::alarm_action(any::<i32>());
    let _: Result<AlarmKind, ClientError> = convert::alarm_kind(any::<i32>());
    let _: AlarmResponse = convert::alarm_reply(any::<ResponseHeader>(), any::<Vec<(u64, AlarmKind)>>());
    let _: Result<DeleteRange, ClientError> = convert::delete_range(any::<DeleteRangeRequest>());
    let _: DeleteRangeResponse = convert::delete_range_reply(any::<ResponseHeader>(), any::<Deleted>());
    let _: Bytes = convert::key_of(any::<&Bytes>());
    let _: Vec<kelson_proto::etcdserverpb::Member> = convert::members(any::<Vec<MemberRecord>>());
    let _: Result<Put, ClientError> = convert::put(any::<PutRequest>());
    let _: PutResponse = convert::put_reply(any::<ResponseHeader>(), any::<Option<Bytes>>());
    let _: Result<Range, ClientError> = convert::range(any::<RangeRequest>());
    let _: RangeResponse = convert::range_reply(any::<ResponseHeader>(), any::<RangeResult>());
    let _: Result<Txn, ClientError> = convert::txn(any::<TxnRequest>(), any::<usize>());
    let _: TxnResponse = convert::txn_reply(any::<ResponseHeader>(), any::<TxnApplied>());
    let _: ClientError = convert::unexpected(any::<&Applied>());
}

async fn data_dir() {
    let _: Result<DataDir, String> = DataDir::claim(any::<&Config>());
    let _: Option<Recorded> = DataDir::recorded(any::<&DataDir>());
    let _: Result<(), String> = DataDir::record(any::<&DataDir>(), any::<Identity>(), any::<bool>());
    let _: &u64 = &any::<Identity>().member_id;
    let _: &u64 = &any::<Identity>().cluster_id;
    let _: &Identity = &any::<Recorded>().identity;
    let _: &bool = &any::<Recorded>().started;
    let _: Result<Option<Identity>, String> = data_dir::identity_in(any::<&Path>());
}

#[cfg(debug_assertions)]
async fn fail_points() {
    let _: Result<(), String> = kelson_server::fail_points::start();
}

async fn http() {
    use kelson_server::http::{
        connection as _, health as _, listener as _, member as _, metrics as _, query as _, stream as _,
    };
    async fn serve<A0: kelson_server::http::member::Member>() {
        let _: () = Endpoints::serve(any::<&Endpoints>(), any::<A0>());
    }
    async fn answer<B>() {
        let _: Reply = Endpoints::answer::<B>(
            any::<&Endpoints>(),
            any::<Surface>(),
            any::<&tonic::codegen::http::Request<B>>(),
        )
        .await;
    }
    let _: Endpoints = Endpoints::new();
    let _: Reply = any::<tonic::codegen::http::Response<_>>();
    let _ = Surface::Client;
    let _ = Surface::Metrics;
}

async fn http_connection() {
    async fn grpc<S: Grpc>() {
        any::<S::ReplyBody>();
    }
    let _: &u32 = &any::<Http2Settings>().max_concurrent_streams;
    let _: &Keepalive = &any::<Http2Settings>().keepalive;
    async fn site_members<G>() {
        let _: &Option<G> = &any::<Site<G>>().grpc;
        let _: &Option<(Surface, Endpoints)> = &any::<Site<G>>().endpoints;
        let _: &Http2Settings = &any::<Site<G>>().http2;
        let _: &Stop = &any::<Site<G>>().stop;
        let _: &_ = &any::<Site<G>>().tasks;
    }
    async fn site<G: Grpc>() {
        let _: () = <Site<G>>::serve(any::<Site<G>>(), any::<Listener>()).await;
    }
    async fn site_body_members<B>() {
        let _: SiteBody<B> = SiteBody::Plain(any::<_>());
        let _: SiteBody<B> = SiteBody::Call(any::<B>());
        let _: SiteBody<B> = SiteBody::Endless {
            body: any::<Option<B>>(),
            drained: any::<BoxFuture<'static, ()>>(),
        };
    }
    let _: &_ = &any::<Stop>().drain;
    let _: &_ = &any::<Stop>().cut;
}

async fn http_health() {
    let _ = Check::DataCorruption;
    let _ = Check::SerializableRead;
    let _ = Check::LinearizableRead;
    let _ = Check::NonLearner;
    let _: &'static str = Check::name(any::<Check>());
    let _: &&'static str = &any::<Probe>().name;
    let _: &&'static [Check] = &any::<Probe>().checks;
    let _: &bool = &any::<Probe>().single;
    let _: Option<Probe> = Probe::find(any::<&str>());
}

async fn http_listener() {
    let _: Option<kelson_server::http::stream::Stream> = Accepted::handshake(any::<Accepted>()).await;
    let _: Result<Listener, String> =
        Listener::bind(any::<&Url>(), any::<bool>(), any::<Option<Arc<TlsSite>>>());
    let _: &str = Listener::address(any::<&Listener>());
    let _: bool = Listener::is_secure(any::<&Listener>());
    let _: Accepted = Listener::accept(any::<&Listener>()).await;
    let _: &Acceptor = &any::<TlsSite>().acceptor;
    let _: &bool = &any::<TlsSite>().checks_address;
    let _: &Arc<Rejections> = &any::<TlsSite>().rejections;
    let _: &Endpoint = &any::<TlsSite>().endpoint;
}

async fn http_member() {
    use kelson_server::http::member::Member as _;
    async fn member<S: kelson_server::http::member::Member>() {
        let _: Vec<AlarmKind> = <S as kelson_server::http::member::Member>::alarms(any::<&S>());
        let _: bool = <S as kelson_server::http::member::Member>::has_leader(any::<&S>());
        let _: bool = <S as kelson_server::http::member::Member>::is_learner(any::<&S>());
        let _: Result<(), String> =
            <S as kelson_server::http::member::Member>::serializable_read(any::<&S>());
        let _: BoxFuture<'_, Result<(), String>> =
            <S as kelson_server::http::member::Member>::linearizable_read(any::<&S>());
        let _: Option<String> = <S as kelson_server::http::member::Member>::cluster_version(any::<&S>());
        let _: () = <S as kelson_server::http::member::Member>::metrics(any::<&S>(), any::<&mut Text>());
    }
    let _: &Node = &any::<Running>().node;
    let _: &WatchHub = &any::<Running>().watch_hub;
    let _: &Facts = &any::<Running>().facts;
}

async fn http_metrics() {
    let _: &u64 = &any::<Facts>().quota_backend_bytes;
    let _: &FeatureGates = &any::<Facts>().feature_gates;
    let _: &Arc<Rejections> = &any::<Facts>().rejections;
    let _: &Arc<GrpcMeters> = &any::<Facts>().grpc;
    let _: &Arc<RequestMeters> = &any::<Facts>().requests;
    let _: &LeaseKeeper = &any::<Facts>().leases;
    let _: &bool = &any::<Facts>().extensive;
    async fn sample<A0: Display>() {
        let _: () = Text::sample(
            any::<&mut Text>(),
            any::<&str>(),
            any::<&[(&str, &str)]>(),
            any::<A0>(),
        );
    }
    async fn gauge<A0: Display>() {
        let _: () = Text::gauge(any::<&mut Text>(), any::<&str>(), any::<&str>(), any::<A0>());
    }
    async fn counter<A0: Display>() {
        let _: () = Text::counter(any::<&mut Text>(), any::<&str>(), any::<&str>(), any::<A0>());
    }
    let _: () = Text::family(any::<&mut Text>(), any::<&str>(), any::<&str>(), any::<&str>());
    let _: () = Text::histogram(
        any::<&mut Text>(),
        any::<&str>(),
        any::<&str>(),
        any::<&Histogram>(),
    );
    let _: () = Text::histogram_samples(
        any::<&mut Text>(),
        any::<&str>(),
        any::<&[(&str, &str)]>(),
        any::<&Histogram>(),
    );
    let _: String = Text::finish(any::<Text>());
}

async fn http_query() {
    let _: Query = Query::parse(any::<&str>());
    let _: bool = Query::has(any::<&Query>(), any::<&str>());
    let _: &str = Query::first(any::<&Query>(), any::<&str>());
    let _: &str = Query::all(any::<&Query>(), any::<&str>()).next().unwrap();
}

async fn http_stream() {
    use kelson_server::http::stream::Stream as _;
    let _ = Socket::Tcp(any::<tokio::net::TcpStream>());
    let _ = Socket::Unix(any::<tokio::net::UnixStream>());
    let _ = kelson_server::http::stream::Stream::Clear(any::<Socket>());
    let _ = kelson_server::http::stream::Stream::Tls(any::<Box<_>>());
}

async fn lease() {
    let _: &i64 = &any::<KeepAliveAnswer>().ttl;
    let _: &u64 = &any::<LeaseCounts>().granted;
    let _: &u64 = &any::<LeaseCounts>().revoked;
    let _: &u64 = &any::<LeaseCounts>().renewed;
    let _: &u64 = &any::<LeaseCounts>().expired;
    let _ = LeaseError::NoLeader;
    let _ = LeaseError::ApplyTimeout;
    let _ = LeaseError::Timeout;
    let _ = LeaseError::NotPrimary;
    let _ = LeaseError::Stopped;
    let _: (LeaseKeeper, _) = LeaseKeeper::start(any::<Node>());
    let _: Result<KeepAliveAnswer, LeaseError> =
        LeaseKeeper::keep_alive(any::<&LeaseKeeper>(), any::<i64>()).await;
    let _: Result<TimeToLiveAnswer, LeaseError> =
        LeaseKeeper::time_to_live(any::<&LeaseKeeper>(), any::<i64>(), any::<bool>()).await;
    let _: Vec<i64> = LeaseKeeper::leases_ordered(any::<&LeaseKeeper>());
    let _: LeaseCounts = LeaseKeeper::counts(any::<&LeaseKeeper>());
    let _: &i64 = &any::<TimeToLiveAnswer>().ttl_left;
    let _: &i64 = &any::<TimeToLiveAnswer>().granted_ttl;
    let _: &Vec<Bytes> = &any::<TimeToLiveAnswer>().keys;
    let _: i64 = kelson_server::lease::minimum_ttl(any::<Duration>());
}

async fn logging() {
    let _: &str = logging::FATAL;
    let _: () = logging::die_of_panics();
    let _: Result<(), String> = logging::start(any::<&LogSettings>());
}

async fn notify() {
    let _: std::io::Result<()> = notify::ready(any::<&OsStr>());
}

async fn offline() {
    let _: Option<ExitCode> = offline::run(any::<&[String]>());
}

async fn server() {
    let _ = ServerError::Start(any::<String>());
    let _ = ServerError::Fault(any::<Fault>());
    let _ = ServerError::TaskPanicked;
    let _: ExitCode = server::run(any::<Config>()).await;
}

async fn services() {
    use kelson_server::services::{
        Limits as _, front as _, grpc as _, lease as _, request_meters as _, watch as _,
    };
    let _: usize = services::GRPC_OVERHEAD_BYTES;
    let _: &usize = &any::<kelson_server::services::Limits>().max_request_bytes;
    let _: &usize = &any::<kelson_server::services::Limits>().max_txn_ops;
    let _: &i64 = &any::<kelson_server::services::Limits>().quota_backend_bytes;
    let _: &Duration = &any::<kelson_server::services::Limits>().warning_unary_request_duration;
    let _: &Node = &any::<ServiceContext>().node;
    let _: &WatchHub = &any::<ServiceContext>().watch_hub;
    let _: &LeaseKeeper = &any::<ServiceContext>().leases;
    let _: &kelson_server::services::Limits = &any::<ServiceContext>().limits;
    let _: &Arc<GrpcMeters> = &any::<ServiceContext>().grpc;
    let _: &Arc<RequestMeters> = &any::<ServiceContext>().requests;
    let _: &_ = &any::<ServiceContext>().tasks;
    let _: &tokio::sync::mpsc::UnboundedSender<Fault> = &any::<ServiceContext>().faults;
    async fn long_read<T: Send + 'static, A0: FnOnce() -> Result<T, ReadError> + Send + 'static>() {
        let _: Result<T, ClientError> =
            ServiceContext::long_read::<T>(any::<&ServiceContext>(), any::<A0>()).await;
    }
    let _: (ServiceContext, tokio::sync::mpsc::UnboundedReceiver<Fault>) = ServiceContext::new(
        any::<Node>(),
        any::<WatchHub>(),
        any::<LeaseKeeper>(),
        any::<kelson_server::services::Limits>(),
        any::<u64>(),
    );
    let _: &StoreReader = ServiceContext::reader(any::<&ServiceContext>());
    let _: ResponseHeader = ServiceContext::header_at(any::<&ServiceContext>(), any::<u64>());
    let _: ResponseHeader = ServiceContext::header_now(any::<&ServiceContext>());
    let _: ResponseHeader = ServiceContext::header_without_revision(any::<&ServiceContext>());
    let _: Result<(ResponseHeader, Applied), ClientError> =
        ServiceContext::propose(any::<&ServiceContext>(), any::<Command>()).await;
    let _: Result<(), ClientError> =
        ServiceContext::check_request_size(any::<&ServiceContext>(), any::<usize>());
    let _: usize = ServiceContext::receive_limit_bytes(any::<&ServiceContext>());
    let _: i64 = ServiceContext::quota_flag_or_default(any::<&ServiceContext>());
    let _: Option<u64> = ServiceContext::quota_bytes(any::<&ServiceContext>());
    let _: ClientError = ServiceContext::read_failed(any::<&ServiceContext>(), any::<ReadError>());
    let _: i64 = ServiceContext::new_lease_id(any::<&ServiceContext>());
}

async fn services_auth() {
    let _: Result<AuthenticateResponse, ClientError> =
        auth::authenticate(any::<&ServiceContext>(), any::<AuthenticateRequest>()).await;
    let _: bool = auth::is_method(any::<&str>());
    let _: ClientError = auth::not_offered();
    let _: Result<AuthStatusResponse, ClientError> =
        auth::status(any::<&ServiceContext>(), any::<AuthStatusRequest>()).await;
}

async fn services_cluster() {
    let _: Result<MemberAddResponse, ClientError> =
        cluster::member_add(any::<&ServiceContext>(), any::<MemberAddRequest>()).await;
    let _: Result<MemberListResponse, ClientError> =
        cluster::member_list(any::<&ServiceContext>(), any::<MemberListRequest>()).await;
    let _: Result<MemberPromoteResponse, ClientError> =
        cluster::member_promote(any::<&ServiceContext>(), any::<MemberPromoteRequest>()).await;
    let _: Result<MemberRemoveResponse, ClientError> =
        cluster::member_remove(any::<&ServiceContext>(), any::<MemberRemoveRequest>()).await;
    let _: Result<MemberUpdateResponse, ClientError> =
        cluster::member_update(any::<&ServiceContext>(), any::<MemberUpdateRequest>()).await;
}

async fn services_election() {
    let _: Result<CampaignResponse, ClientError> =
        election::campaign(any::<&Arc<ServiceContext>>(), any::<CampaignRequest>()).await;
    let _: Result<LeaderResponse, ClientError> =
        election::leader(any::<&ServiceContext>(), any::<LeaderRequest>()).await;
    let _: Result<BoxStream<'static, Result<LeaderResponse, ClientError>>, ClientError> =
        election::observe(any::<Arc<ServiceContext>>(), any::<LeaderRequest>()).await;
    let _: Result<ProclaimResponse, ClientError> =
        election::proclaim(any::<&ServiceContext>(), any::<ProclaimRequest>()).await;
    let _: Result<ResignResponse, ClientError> =
        election::resign(any::<&ServiceContext>(), any::<ResignRequest>()).await;
}

async fn services_front() {
    let _: Front = Front::new(any::<Arc<ServiceContext>>());
}

async fn services_grpc() {}

async fn services_grpc_inbound() {
    let _: &str = inbound::MALFORMED;
    async fn single<B: tonic::codegen::Body<Data = Bytes> + Unpin, M: Message + Default>() {
        let _: Result<M, ClientError> = <Messages<B>>::single::<M>(any::<&mut Messages<B>>()).await;
    }
    async fn decoded<B: tonic::codegen::Body<Data = Bytes> + Unpin, M: Message + Default>() {
        let _: Decoded<B, M> = <Messages<B>>::decoded::<M>(any::<Messages<B>>());
    }
    async fn messages<B: tonic::codegen::Body<Data = Bytes> + Unpin>() {
        let _: Messages<B> = <Messages<B>>::new(any::<B>(), any::<usize>(), any::<Option<Tally>>());
        let _: Option<Result<Bytes, ClientError>> = <Messages<B>>::next(any::<&mut Messages<B>>()).await;
        let _: Result<Bytes, ClientError> = <Messages<B>>::single_encoded(any::<&mut Messages<B>>()).await;
    }
    let _: Result<(), ClientError> = inbound::check_encoding(any::<&tonic::codegen::http::HeaderMap>());
    let _: ClientError = inbound::malformed(any::<&str>());
}

async fn services_grpc_meter() {
    let _: [&str; 17] = meter::CODES;
    let _: &Tally = CallMeter::tally(any::<&CallMeter>());
    let _: () = CallMeter::end(any::<CallMeter>(), any::<Option<Code>>());
    let _: &Vec<MethodMeters> = &any::<GrpcMeters>().methods;
    let _: &Counter = &any::<GrpcMeters>().received_bytes;
    let _: &Counter = &any::<GrpcMeters>().sent_bytes;
    let _: Option<CallMeter> = GrpcMeters::begin(
        any::<&Arc<GrpcMeters>>(),
        any::<&str>(),
        any::<&tonic::codegen::http::HeaderMap>(),
    );
    let _: Vec<(&'static str, String, u64)> = GrpcMeters::clients(any::<&GrpcMeters>());
    let _: [Method; 52] = meter::METHODS;
    let _: &&'static str = &any::<Method>().service;
    let _: &&'static str = &any::<Method>().name;
    let _: &Shape = &any::<Method>().shape;
    let _: &Counter = &any::<MethodMeters>().started;
    let _: &[AtomicU64; 17] = &any::<MethodMeters>().handled;
    let _: &Counter = &any::<MethodMeters>().received;
    let _: &Counter = &any::<MethodMeters>().sent;
    let _: &Histogram = &any::<MethodMeters>().handling;
    let _ = Shape::Unary;
    let _ = Shape::ServerStream;
    let _ = Shape::BidiStream;
    let _: &'static str = Shape::name(any::<Shape>());
    let _: () = Tally::received(any::<&Tally>(), any::<usize>());
    let _: () = Tally::sent(any::<&Tally>(), any::<usize>(), any::<usize>());
}

async fn services_grpc_outbound() {
    let _: ReplyBody = ReplyBody::empty();
    let _: ReplyBody = ReplyBody::metered(any::<ReplyBody>(), any::<Option<CallMeter>>());
    async fn encode<M: Message + 'static>() {
        let _: Result<Bytes, ClientError> = outbound::encode::<M>(any::<M>()).await;
    }
    let _: tonic::codegen::http::Response<ReplyBody> = outbound::failure(any::<&ClientError>());
    let _: Result<tonic::codegen::http::Response<ReplyBody>, ClientError> = outbound::long_reply(
        any::<usize>(),
        any::<BoxStream<'static, Result<Bytes, ClientError>>>(),
    );
    let _: tonic::codegen::http::Response<ReplyBody> = outbound::reply(any::<Bytes>());
    async fn stream_reply<M>()
    where
        M: Message + 'static,
    {
        let _: tonic::codegen::http::Response<ReplyBody> =
            outbound::stream_reply::<M>(any::<BoxStream<'static, Result<M, ClientError>>>());
    }
}

async fn services_health() {
    let _: Result<HealthCheckResponse, ClientError> =
        health::check(any::<&ServiceContext>(), any::<HealthCheckRequest>()).await;
    let _: Result<BoxStream<'static, Result<HealthCheckResponse, ClientError>>, ClientError> =
        health::watch(any::<Arc<ServiceContext>>(), any::<HealthCheckRequest>()).await;
}

async fn services_kv() {
    let _: &usize = &any::<LongReply>().length;
    let _: &BoxStream<'static, Result<Bytes, ClientError>> = &any::<LongReply>().pieces;
    let _ = RangeReply::Whole(any::<RangeResponse>());
    let _ = RangeReply::Long(any::<LongReply>());
    let _: Result<CompactionResponse, ClientError> =
        kv::compact(any::<&ServiceContext>(), any::<CompactionRequest>()).await;
    let _: Result<DeleteRangeResponse, ClientError> =
        kv::delete_range(any::<&ServiceContext>(), any::<DeleteRangeRequest>()).await;
    let _: ClientError = kv::explain_undecodable_txn(any::<&Bytes>());
    let _: Result<PutResponse, ClientError> = kv::put(any::<&ServiceContext>(), any::<PutRequest>()).await;
    let _: Result<RangeResponse, ClientError> =
        kv::range(any::<&ServiceContext>(), any::<RangeRequest>()).await;
    let _: Result<RangeReply, ClientError> =
        kv::range_call(any::<&Arc<ServiceContext>>(), any::<RangeRequest>()).await;
    let _: Result<BoxStream<'static, Result<RangeStreamResponse, ClientError>>, ClientError> =
        kv::range_stream(any::<Arc<ServiceContext>>(), any::<RangeRequest>()).await;
    let _: Result<TxnResponse, ClientError> = kv::txn(any::<&ServiceContext>(), any::<TxnRequest>()).await;
}

async fn services_lease() {
    let _: Result<LeaseGrantResponse, ClientError> =
        kelson_server::services::lease::grant(any::<&ServiceContext>(), any::<LeaseGrantRequest>()).await;
    async fn keep_alive<
        A0: futures::stream::Stream<Item = Result<LeaseKeepAliveRequest, ClientError>> + Send + 'static,
    >() {
        let _: BoxStream<'static, Result<LeaseKeepAliveResponse, ClientError>> =
            kelson_server::services::lease::keep_alive(any::<Arc<ServiceContext>>(), any::<A0>());
    }
    let _: Result<LeaseLeasesResponse, ClientError> =
        kelson_server::services::lease::leases(any::<&ServiceContext>(), any::<LeaseLeasesRequest>()).await;
    let _: Result<LeaseRevokeResponse, ClientError> =
        kelson_server::services::lease::revoke(any::<&ServiceContext>(), any::<LeaseRevokeRequest>()).await;
    let _: Result<LeaseTimeToLiveResponse, ClientError> = kelson_server::services::lease::time_to_live(
        any::<&ServiceContext>(),
        any::<LeaseTimeToLiveRequest>(),
    )
    .await;
}

async fn services_lock() {
    let _: Result<LockResponse, ClientError> =
        lock::lock(any::<&Arc<ServiceContext>>(), any::<LockRequest>()).await;
    let _: Result<UnlockResponse, ClientError> =
        lock::unlock(any::<&ServiceContext>(), any::<UnlockRequest>()).await;
}

async fn services_maintenance() {
    let _: Result<AlarmResponse, ClientError> =
        maintenance::alarm(any::<&ServiceContext>(), any::<AlarmRequest>()).await;
    let _: Result<DefragmentResponse, ClientError> =
        maintenance::defragment(any::<&ServiceContext>(), any::<DefragmentRequest>()).await;
    let _: Result<DowngradeResponse, ClientError> =
        maintenance::downgrade(any::<&ServiceContext>(), any::<DowngradeRequest>()).await;
    let _: Result<HashResponse, ClientError> =
        maintenance::hash(any::<&ServiceContext>(), any::<HashRequest>()).await;
    let _: Result<HashKvResponse, ClientError> =
        maintenance::hash_kv(any::<&ServiceContext>(), any::<HashKvRequest>()).await;
    let _: Result<MoveLeaderResponse, ClientError> =
        maintenance::move_leader(any::<&ServiceContext>(), any::<MoveLeaderRequest>()).await;
    let _: Result<StatusResponse, ClientError> =
        maintenance::status(any::<&ServiceContext>(), any::<StatusRequest>()).await;
}

async fn services_quota() {
    let _: () = quota::watch(any::<Arc<ServiceContext>>()).await;
}

async fn services_request_meters() {
    let _: () = ByFate::observe(any::<&ByFate>(), any::<bool>(), any::<Duration>());
    let _: [(&'static str, &Histogram); 2] = ByFate::labelled(any::<&ByFate>());
    let _ = RequestKind::Range;
    let _ = RequestKind::ReadonlyTxn;
    let _ = RequestKind::Put;
    let _ = RequestKind::DeleteRange;
    let _ = RequestKind::Txn;
    let _ = RequestKind::Compaction;
    let _ = RequestKind::LeaseGrant;
    let _ = RequestKind::LeaseRevoke;
    let _ = RequestKind::Alarm;
    let _ = RequestKind::ClusterMemberAttrSet;
    let _ = RequestKind::ClusterVersionSet;
    let _ = RequestKind::Unknown;
    let _: [RequestKind; 12] = RequestKind::ALL;
    let _: RequestKind = RequestKind::of(any::<&Command>());
    let _: &ByFate = &any::<RequestMeters>().ranges;
    let _: &Histogram = &any::<RequestMeters>().hash;
    let _: &Histogram = &any::<RequestMeters>().hash_kv;
    let _: () = RequestMeters::observe(
        any::<&RequestMeters>(),
        any::<RequestKind>(),
        any::<bool>(),
        any::<Duration>(),
    );
    let _: (RequestKind, &ByFate) = RequestMeters::requests(any::<&RequestMeters>()).next().unwrap();
}

async fn services_watch() {
    async fn watch<
        A0: futures::stream::Stream<Item = Result<WatchRequest, ClientError>> + Send + Unpin + 'static,
    >() {
        let _: BoxStream<'static, Result<WatchResponse, ClientError>> =
            kelson_server::services::watch::watch(any::<Arc<ServiceContext>>(), any::<A0>());
    }
}

async fn signals() {
    let _: std::io::Result<Signals> = Signals::listen();
    let _: &'static str = Signals::next(any::<&mut Signals>()).await;
}

async fn status() {
    let _ = ClientError::EmptyKey;
    let _ = ClientError::KeyNotFound;
    let _ = ClientError::ValueProvided;
    let _ = ClientError::LeaseProvided;
    let _ = ClientError::TooManyOps;
    let _ = ClientError::DuplicateKey;
    let _ = ClientError::InvalidClientApiVersion;
    let _ = ClientError::InvalidSortOption;
    let _ = ClientError::Compacted;
    let _ = ClientError::FutureRevision;
    let _ = ClientError::NoSpace;
    let _ = ClientError::LeaseNotFound;
    let _ = ClientError::LeaseExist;
    let _ = ClientError::LeaseTtlTooLarge;
    let _ = ClientError::WatchCanceled;
    let _ = ClientError::MemberExist;
    let _ = ClientError::PeerUrlExist;
    let _ = ClientError::MemberNotEnoughStarted;
    let _ = ClientError::MemberBadUrls;
    let _ = ClientError::MemberNotFound;
    let _ = ClientError::MemberNotLearner;
    let _ = ClientError::LearnerNotReady;
    let _ = ClientError::TooManyLearners;
    let _ = ClientError::ClusterIdMismatch;
    let _ = ClientError::RequestTooLarge;
    let _ = ClientError::TooManyRequests;
    let _ = ClientError::RootUserNotExist;
    let _ = ClientError::RootRoleNotExist;
    let _ = ClientError::UserAlreadyExist;
    let _ = ClientError::UserEmpty;
    let _ = ClientError::UserNotFound;
    let _ = ClientError::RoleAlreadyExist;
    let _ = ClientError::RoleNotFound;
    let _ = ClientError::RoleEmpty;
    let _ = ClientError::AuthFailed;
    let _ = ClientError::PermissionNotGiven;
    let _ = ClientError::PermissionDenied;
    let _ = ClientError::RoleNotGranted;
    let _ = ClientError::PermissionNotGranted;
    let _ = ClientError::AuthNotEnabled;
    let _ = ClientError::InvalidAuthToken;
    let _ = ClientError::InvalidAuthMgmt;
    let _ = ClientError::AuthOldRevision;
    let _ = ClientError::NoLeader;
    let _ = ClientError::NotLeader;
    let _ = ClientError::LeaderChanged;
    let _ = ClientError::NotCapable;
    let _ = ClientError::Stopped;
    let _ = ClientError::Timeout;
    let _ = ClientError::TimeoutDueToLeaderFail;
    let _ = ClientError::TimeoutDueToConnectionLost;
    let _ = ClientError::TimeoutWaitAppliedIndex;
    let _ = ClientError::Unhealthy;
    let _ = ClientError::Corrupt;
    let _ = ClientError::NotSupportedForLearner;
    let _ = ClientError::BadLeaderTransferee;
    let _ = ClientError::WrongDowngradeVersionFormat;
    let _ = ClientError::InvalidDowngradeTargetVersion;
    let _ = ClientError::ClusterVersionUnavailable;
    let _ = ClientError::DowngradeInProcess;
    let _ = ClientError::NoInflightDowngrade;
    let _ = ClientError::RequestCanceled;
    let _ = ClientError::DeadlineExceeded;
    let _ = ClientError::ContextDeadlineExceeded;
    let _ = ClientError::ContextCanceled;
    let _ = ClientError::LeaderTransferTimeout;
    let _ = ClientError::NotPrimaryLessor;
    let _ = ClientError::ElectionNotLeader;
    let _ = ClientError::ElectionNoLeader;
    let _ = ClientError::SessionExpired;
    let _ = ClientError::LeaderKeyMissing;
    let _ = ClientError::RangeStreamSort;
    let _ = ClientError::RangeStreamFilter;
    let _ = ClientError::InvalidAlarm;
    let _ = ClientError::UnknownService;
    let _ = ClientError::Other {
        code: any::<Code>(),
        text: any::<Cow<'static, str>>(),
    };
    let _: &'static [ClientError] = ClientError::TABLE;
    let _: Code = ClientError::code(any::<&ClientError>());
    let _: &str = ClientError::text(any::<&ClientError>());
    let _: &'static str = ClientError::name(any::<&ClientError>());
    async fn other<A0: Into<Cow<'static, str>>>() {
        let _: ClientError = ClientError::other(any::<Code>(), any::<A0>());
    }
    let _: ClientError = ClientError::unimplemented(any::<&'static str>());
    let _: ClientError = ClientError::without_code(any::<ClientError>());
    let _: ClientError = ClientError::from_text(any::<&str>());
    let _ = Code::Canceled;
    let _ = Code::Unknown;
    let _ = Code::InvalidArgument;
    let _ = Code::DeadlineExceeded;
    let _ = Code::NotFound;
    let _ = Code::PermissionDenied;
    let _ = Code::ResourceExhausted;
    let _ = Code::FailedPrecondition;
    let _ = Code::OutOfRange;
    let _ = Code::Unimplemented;
    let _ = Code::Internal;
    let _ = Code::Unavailable;
    let _ = Code::DataLoss;
    let _ = Code::Unauthenticated;
    let _: u8 = Code::number(any::<Code>());
}

async fn tls() {
    use kelson_server::tls::peers as _;
    async fn accept<S>()
    where
        S: tokio::io::AsyncRead + tokio::io::AsyncWrite + Unpin,
    {
        let _: Result<_, Rejected> = Acceptor::accept::<S>(any::<&Acceptor>(), any::<S>()).await;
    }
    let _: Result<Acceptor, String> = Acceptor::for_clients(any::<&TlsSettings>(), any::<&Policy>());
    let _: Result<Acceptor, String> = Acceptor::for_peers(any::<&TlsSettings>(), any::<&Policy>());
    let _ = Endpoint::Client;
    let _ = Endpoint::Peer;
    let _: &'static str = Endpoint::name(any::<Endpoint>());
    let _: Result<(Policy, Vec<String>), String> = Policy::new(any::<&PolicySettings>());
    let _: &String = &any::<Rejected>().server_name;
    let _: &std::io::Error = &any::<Rejected>().error;
    let _: u64 = Rejections::count(any::<&Rejections>(), any::<Endpoint>());
    let _: () = Rejections::note(
        any::<&Rejections>(),
        any::<Endpoint>(),
        any::<Option<IpAddr>>(),
        any::<&Rejected>(),
    );
    let _: Result<(), String> = tls::belongs_to(any::<&_>(), any::<IpAddr>()).await;
    let _: Result<KeyPairFiles, String> = tls::self_signed(any::<&Path>(), any::<&[String]>(), any::<u64>());
}

async fn tls_peers() {
    let _: Result<PeerTransport, String> = PeerTransport::new(
        any::<&TlsSettings>(),
        any::<&Policy>(),
        any::<Arc<Rejections>>(),
        any::<HashSet<String>>(),
    );
}

async fn version() {
    let _: &str = version::CLUSTER_VERSION;
    let _: &str = version::KELSON_VERSION;
    let _: &str = version::SERVER_VERSION;
    let _: &str = version::STORAGE_VERSION;
}

async fn watch() {
    let _: Duration = kelson_server::watch::PROGRESS_INTERVAL_DEFAULT;
    let _: &u64 = &any::<WatchCounts>().streams;
    let _: &u64 = &any::<WatchCounts>().watchers;
    let _: &u64 = &any::<WatchCounts>().slow_watchers;
    let _: &u64 = &any::<WatchCounts>().events;
    let _: (WatchHub, _) = WatchHub::start(any::<Node>(), any::<WatchOptions>());
    let _: WatchCounts = WatchHub::counts(any::<&WatchHub>());
    let _: WatchStream = WatchHub::open_stream(any::<&WatchHub>());
    let _: &Duration = &any::<WatchOptions>().progress_interval;
    let _: &usize = &any::<WatchOptions>().fragment_bytes;
    let _: WatchOptions = WatchOptions::new(any::<Duration>(), any::<usize>());
    let _ = WatchRequestError::Full;
    let _ = WatchRequestError::Stopped;
    async fn deny_create<A0: Into<String>>() {
        let _: Result<(), WatchRequestError> =
            WatchRequests::deny_create(any::<&WatchRequests>(), any::<WatchCreateRequest>(), any::<A0>())
                .await;
    }
    let _: Result<(), WatchRequestError> =
        WatchRequests::request(any::<&WatchRequests>(), any::<WatchRequest>()).await;
    let _: Result<(), WatchRequestError> =
        WatchRequests::try_request(any::<&WatchRequests>(), any::<WatchRequest>());
    let _: Result<(), WatchRequestError> = WatchStream::request(any::<&WatchStream>(), any::<WatchRequest>());
    let _: WatchResponses = WatchStream::into_responses(any::<WatchStream>());
    let _: (WatchRequests, WatchResponses) = WatchStream::split(any::<WatchStream>());
}

async fn watch_testing() {
    use kelson_server::watch::testing::fan_out as _;
    async fn play<A0: FnMut(usize) -> Option<usize>>() {
        let _: () = testing::play(any::<A0>());
    }
}

async fn watch_testing_fan_out() {
    let _: FanOut = FanOut::new(any::<usize>(), any::<usize>(), any::<usize>(), any::<usize>());
    let _: usize = FanOut::put(any::<&mut FanOut>(), any::<usize>());
}
