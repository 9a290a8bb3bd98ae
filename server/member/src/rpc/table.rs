//! [`Rpc`]: every method of the gRPC API, and the one table of their properties.
//!
//! A new RPC needs a row here and a handler in `api/router/dispatch.rs`. Neither has a default, so the crate
//! does not compile while a column or the handler is missing.

/// Declares [`Rpc`] and its accessors. A variant has its method's name, unless `as` gives another.
macro_rules! rpcs {
    ($($service:literal {$(
        $name:ident $(as $method:literal)?:
        $shape:ident, $requirement:ident, $treatment:ident, $lifetime:ident, [$($route:literal),*];
    )*})*) => {
        /// One method of the gRPC API.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
        pub(crate) enum Rpc {
            $($($name,)*)*
        }

        impl Rpc {
            /// Every RPC, in the order of the variants.
            pub(crate) const ALL: &[Self] = &[$($(Self::$name,)*)*];

            /// Returns the RPC with the gRPC path `path`.
            pub(crate) fn parse(path: &str) -> Option<Self> {
                match path {
                    $($(concat!("/", $service, "/", method!($name $($method)?)) => Some(Self::$name),)*)*
                    _ => None,
                }
            }

            fn row(self) -> &'static Row {
                match self {
                    $($(Self::$name => &Row {
                        path: concat!("/", $service, "/", method!($name $($method)?)),
                        service: $service,
                        method: method!($name $($method)?),
                        shape: Shape::$shape,
                        requirement: Requirement::$requirement,
                        treatment: Treatment::$treatment,
                        lifetime: Lifetime::$lifetime,
                        gateway_routes: &[$($route),*],
                    },)*)*
                }
            }
        }
    };
}

macro_rules! method {
    ($name:ident) => {
        stringify!($name)
    };
    ($name:ident $method:literal) => {
        $method
    };
}

// The gateway's routes are the `google.api.http` options in etcd's `.proto` files.
rpcs! {
    //  name                    shape   requirement  treatment  lifetime gateway routes
    "etcdserverpb.KV" {
        Put:                    Unary,  Keys,        Write,     Finite,  ["kv/put"];
        Range:                  Unary,  Keys,        Read,      Finite,  ["kv/range"];
        Txn:                    Unary,  Keys,        Read,      Finite,  ["kv/txn"];
        DeleteRange:            Unary,  Keys,        Write,     Finite,  ["kv/deleterange"];
        Compact:                Unary,  Root,        Write,     Finite,  ["kv/compaction"];
        RangeStream:            Server, Keys,        Unchanged, Finite,  [];
    }
    "etcdserverpb.Watch" {
        Watch:                  Bidi,   EachMessage, Unchanged, Endless, ["watch"];
    }
    "etcdserverpb.Lease" {
        LeaseGrant:             Unary,  User,        Write,     Finite,  ["lease/grant"];
        LeaseRevoke:            Unary,  User,        Write,     Finite,  ["lease/revoke", "kv/lease/revoke"];
        LeaseKeepAlive:         Bidi,   EachMessage, KeepAlive, Endless, ["lease/keepalive"];
        LeaseTimeToLive:        Unary,  User,        Read,      Finite,  ["lease/timetolive",
                                                                          "kv/lease/timetolive"];
        LeaseLeases:            Unary,  User,        Unchanged, Finite,  ["lease/leases", "kv/lease/leases"];
    }
    "etcdserverpb.Cluster" {
        MemberList:             Unary,  User,        Read,      Finite,  ["cluster/member/list"];
        MemberAdd:              Unary,  Root,        Write,     Finite,  ["cluster/member/add"];
        MemberRemove:           Unary,  Root,        Write,     Finite,  ["cluster/member/remove"];
        MemberUpdate:           Unary,  Root,        Write,     Finite,  ["cluster/member/update"];
        MemberPromote:          Unary,  Root,        Write,     Finite,  ["cluster/member/promote"];
    }
    "etcdserverpb.Maintenance" {
        Status:                 Unary,  User,        Unchanged, Finite,  ["maintenance/status"];
        Alarm:                  Unary,  User,        Write,     Finite,  ["maintenance/alarm"];
        Defragment:             Unary,  Root,        Unchanged, Finite,  ["maintenance/defragment"];
        Hash:                   Unary,  Root,        Unchanged, Finite,  ["maintenance/hash"];
        HashKV:                 Unary,  Root,        Unchanged, Finite,  ["maintenance/hashkv"];
        Snapshot:               Server, Root,        Unchanged, Finite,  ["maintenance/snapshot"];
        MoveLeader:             Unary,  Root,        Unchanged, Finite,  ["maintenance/transfer-leadership"];
        Downgrade:              Unary,  Root,        Write,     Finite,  ["maintenance/downgrade"];
    }
    "etcdserverpb.Auth" {
        AuthEnable:             Unary,  Root,        Write,     Finite,  ["auth/enable"];
        AuthDisable:            Unary,  Root,        Write,     Finite,  ["auth/disable"];
        AuthStatus:             Unary,  Anybody,     Read,      Finite,  ["auth/status"];
        Authenticate:           Unary,  Public,      Login,     Finite,  ["auth/authenticate"];
        UserAdd:                Unary,  Root,        Write,     Finite,  ["auth/user/add"];
        UserGet:                Unary,  User,        Read,      Finite,  ["auth/user/get"];
        UserList:               Unary,  Root,        Read,      Finite,  ["auth/user/list"];
        UserDelete:             Unary,  Root,        Write,     Finite,  ["auth/user/delete"];
        UserChangePassword:     Unary,  Root,        Write,     Finite,  ["auth/user/changepw"];
        UserGrantRole:          Unary,  Root,        Write,     Finite,  ["auth/user/grant"];
        UserRevokeRole:         Unary,  Root,        Write,     Finite,  ["auth/user/revoke"];
        RoleAdd:                Unary,  Root,        Write,     Finite,  ["auth/role/add"];
        RoleGet:                Unary,  User,        Read,      Finite,  ["auth/role/get"];
        RoleList:               Unary,  Root,        Read,      Finite,  ["auth/role/list"];
        RoleDelete:             Unary,  Root,        Write,     Finite,  ["auth/role/delete"];
        RoleGrantPermission:    Unary,  Root,        Write,     Finite,  ["auth/role/grant"];
        RoleRevokePermission:   Unary,  Root,        Write,     Finite,  ["auth/role/revoke"];
    }
    "v3lockpb.Lock" {
        Lock:                   Unary,  Recipe,      Write,     Endless, ["lock/lock"];
        Unlock:                 Unary,  Recipe,      Write,     Finite,  ["lock/unlock"];
    }
    "v3electionpb.Election" {
        Campaign:               Unary,  Recipe,      Write,     Endless, ["election/campaign"];
        Proclaim:               Unary,  Recipe,      Write,     Finite,  ["election/proclaim"];
        Leader:                 Unary,  Recipe,      Read,      Finite,  ["election/leader"];
        Observe:                Server, Recipe,      Unchanged, Endless, ["election/observe"];
        Resign:                 Unary,  Recipe,      Write,     Finite,  ["election/resign"];
    }
    "grpc.health.v1.Health" {
        HealthCheck as "Check": Unary,  Public,      Unchanged, Finite,  [];
        HealthWatch as "Watch": Server, Public,      Unchanged, Endless, [];
        HealthList as "List":   Unary,  Public,      Unchanged, Finite,  [];
    }
    "grpc.reflection.v1.ServerReflection" {
        Reflection as "ServerReflectionInfo":
                                Bidi,   Public,      Unchanged, Endless, [];
    }
    "grpc.reflection.v1alpha.ServerReflection" {
        ReflectionAlpha as "ServerReflectionInfo":
                                Bidi,   Public,      Unchanged, Endless, [];
    }
}

struct Row {
    path: &'static str,
    service: &'static str,
    method: &'static str,
    shape: Shape,
    requirement: Requirement,
    treatment: Treatment,
    lifetime: Lifetime,
    gateway_routes: &'static [&'static str],
}

impl Rpc {
    /// Returns the gRPC path: `/package.Service/Method`.
    pub(crate) fn path(self) -> &'static str {
        self.row().path
    }

    /// Returns the service's name, with its package.
    pub(crate) fn service(self) -> &'static str {
        self.row().service
    }

    /// Returns the method's name within its service.
    pub(crate) fn method(self) -> &'static str {
        self.row().method
    }

    /// Returns which sides send a stream of messages.
    pub(crate) fn shape(self) -> Shape {
        self.row().shape
    }

    /// Returns what a caller needs while auth is enabled.
    pub(crate) fn requirement(self) -> Requirement {
        self.row().requirement
    }

    /// Returns how a call of etcd's Go client is treated while this member is unable to serve.
    pub(crate) fn treatment(self) -> Treatment {
        self.row().treatment
    }

    /// Whether a call can last until its client ends it.
    pub(crate) fn is_endless(self) -> bool {
        self.row().lifetime == Lifetime::Endless
    }

    /// Returns the paths below `/v3/` at which the JSON gateway serves it.
    pub(crate) fn gateway_routes(self) -> &'static [&'static str] {
        self.row().gateway_routes
    }
}

/// Which sides of a call send a stream of messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Shape {
    /// Neither: one request, and one response.
    Unary,
    /// The server: one request, and many responses.
    Server,
    /// Both.
    Bidi,
}

impl Shape {
    /// Returns the value of the metrics' label `grpc_type`.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Unary => "unary",
            Self::Server => "server_stream",
            Self::Bidi => "bidi_stream",
        }
    }
}

/// What a caller needs in order to reach a handler.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Requirement {
    /// Nothing. Credentials are ignored.
    Public,
    /// Nothing, but a token must be valid.
    Anybody,
    /// Credentials. The handler or apply may require more: permissions on a lease's keys, the root role to
    /// change an alarm, and the root role to get another user or a role that the caller does not have.
    User,
    /// Credentials, and permissions on every key. Apply checks those of writes, and a read's view checks its
    /// own.
    Keys,
    /// As `Keys`, for a lock or an election, which runs KV, lease and watch requests as its caller.
    Recipe,
    /// Nothing to open the stream. Its credentials are verified again for each message, with the permissions
    /// on its keys.
    EachMessage,
    /// The root role.
    Root,
}

/// How a call is treated while this member is unable to serve.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Treatment {
    /// The call is served or times out, as on a healthy member.
    Unchanged,
    /// The call can be turned away only before its handler runs. After that it may have been proposed, and a
    /// retry could apply it twice.
    Write,
    /// The call has no effect before its read barrier, so it is turned away while it waits there.
    Read,
    /// Like [`Self::Read`], unless the client keeps returning to this member. The login is then checked
    /// against this member's own users, so that an operator can still read the data of a cluster without a
    /// quorum, and take a snapshot.
    Login,
    /// The call's stream is ended while no leader can be reached.
    KeepAlive,
}

/// How long a call can last.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Lifetime {
    /// The call ends by itself, and a graceful shutdown waits for it.
    Finite,
    /// The call can last until its client ends it, so a graceful shutdown ends it.
    Endless,
}

#[cfg(test)]
mod tests {
    use prost::Message;
    use prost_types::FileDescriptorSet;

    use super::*;

    #[test]
    fn every_declared_rpc_has_a_row_with_its_shape() {
        let mut declared = 0;
        for file in FileDescriptorSet::decode(kelson_proto::DESCRIPTORS).unwrap().file {
            for service in &file.service {
                for method in &service.method {
                    let path = format!("/{}.{}/{}", file.package(), service.name(), method.name());
                    let shape = match (method.client_streaming(), method.server_streaming()) {
                        (false, false) => Shape::Unary,
                        (false, true) => Shape::Server,
                        (true, _) => Shape::Bidi,
                    };
                    assert_eq!(Rpc::parse(&path).map(|rpc| (rpc.path(), rpc.shape())), Some((&*path, shape)));
                    declared += 1;
                }
            }
        }
        assert!(declared > 45, "{declared}");
    }

    #[test]
    fn only_an_exact_path_is_an_rpc() {
        for path in ["/etcdserverpb.KV/Nothing", "/Put", "", "/etcdserverpb.KV/Put/"] {
            assert_eq!(Rpc::parse(path), None, "{path}");
        }
    }

    /// A read is turned away while its handler runs, so a call with an effect must never be taken for one.
    #[test]
    fn calls_with_an_effect_are_turned_away_only_before_their_handler() {
        for rpc in [Rpc::Put, Rpc::UserAdd, Rpc::AuthEnable, Rpc::Lock, Rpc::Campaign] {
            assert_eq!(rpc.treatment(), Treatment::Write, "{rpc:?}");
        }
        for rpc in [Rpc::MoveLeader, Rpc::Snapshot, Rpc::Status, Rpc::RangeStream] {
            assert_eq!(rpc.treatment(), Treatment::Unchanged, "{rpc:?}");
        }
        assert_eq!(Rpc::Leader.treatment(), Treatment::Read);
    }
}
