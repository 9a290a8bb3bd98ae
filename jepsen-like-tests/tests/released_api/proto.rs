//! The public API of `kelson-proto` in release 0.1.0.

use std::iter::{Cloned, FilterMap};
use std::slice::Iter;
use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes};
use kelson_proto::authpb::permission::Type;
use kelson_proto::authpb::{Permission, Role, User, UserAddOptions};
use kelson_proto::etcdserverpb::alarm_request::AlarmAction;
use kelson_proto::etcdserverpb::auth_client::AuthClient;
use kelson_proto::etcdserverpb::auth_server::{Auth, AuthServer};
use kelson_proto::etcdserverpb::cluster_client::ClusterClient;
use kelson_proto::etcdserverpb::cluster_server::{Cluster, ClusterServer};
use kelson_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use kelson_proto::etcdserverpb::downgrade_request::DowngradeAction;
use kelson_proto::etcdserverpb::kv_client::KvClient;
use kelson_proto::etcdserverpb::kv_server::{Kv, KvServer};
use kelson_proto::etcdserverpb::lease_client::LeaseClient;
use kelson_proto::etcdserverpb::lease_server::{Lease, LeaseServer};
use kelson_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use kelson_proto::etcdserverpb::maintenance_server::{Maintenance, MaintenanceServer};
use kelson_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use kelson_proto::etcdserverpb::watch_client::WatchClient;
use kelson_proto::etcdserverpb::watch_create_request::FilterType;
use kelson_proto::etcdserverpb::watch_request::RequestUnion;
use kelson_proto::etcdserverpb::watch_server::{Watch, WatchServer};
use kelson_proto::etcdserverpb::{
    AlarmMember, AlarmRequest, AlarmResponse, AlarmType, AuthDisableRequest, AuthDisableResponse,
    AuthEnableRequest, AuthEnableResponse, AuthRoleAddRequest, AuthRoleAddResponse, AuthRoleDeleteRequest,
    AuthRoleDeleteResponse, AuthRoleGetRequest, AuthRoleGetResponse, AuthRoleGrantPermissionRequest,
    AuthRoleGrantPermissionResponse, AuthRoleListRequest, AuthRoleListResponse,
    AuthRoleRevokePermissionRequest, AuthRoleRevokePermissionResponse, AuthStatusRequest, AuthStatusResponse,
    AuthUserAddRequest, AuthUserAddResponse, AuthUserChangePasswordRequest, AuthUserChangePasswordResponse,
    AuthUserDeleteRequest, AuthUserDeleteResponse, AuthUserGetRequest, AuthUserGetResponse,
    AuthUserGrantRoleRequest, AuthUserGrantRoleResponse, AuthUserListRequest, AuthUserListResponse,
    AuthUserRevokeRoleRequest, AuthUserRevokeRoleResponse, AuthenticateRequest, AuthenticateResponse,
    CompactionRequest, CompactionResponse, Compare, DefragmentRequest, DefragmentResponse,
    DeleteRangeRequest, DeleteRangeResponse, DowngradeInfo, DowngradeRequest, DowngradeResponse,
    HashKvRequest, HashKvResponse, HashRequest, HashResponse, LeaseGrantRequest, LeaseGrantResponse,
    LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseLeasesRequest, LeaseLeasesResponse,
    LeaseRevokeRequest, LeaseRevokeResponse, LeaseStatus, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
    Member, MemberAddRequest, MemberAddResponse, MemberListRequest, MemberListResponse, MemberPromoteRequest,
    MemberPromoteResponse, MemberRemoveRequest, MemberRemoveResponse, MemberUpdateRequest,
    MemberUpdateResponse, MoveLeaderRequest, MoveLeaderResponse, PutRequest, PutResponse, RangeRequest,
    RangeResponse, RangeStreamResponse, RequestOp, ResponseHeader, ResponseOp, SnapshotRequest,
    SnapshotResponse, StatusRequest, StatusResponse, TxnRequest, TxnResponse, WatchCancelRequest,
    WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse, auth_server, cluster_server,
    kv_server, lease_server, maintenance_server, watch_server,
};
use kelson_proto::health::health_check_response::ServingStatus;
use kelson_proto::health::health_client::HealthClient;
use kelson_proto::health::health_server::{Health, HealthServer};
use kelson_proto::health::{HealthCheckRequest, HealthCheckResponse, health_server};
use kelson_proto::mvccpb::event::EventType;
use kelson_proto::mvccpb::{Event, KeyValue};
use kelson_proto::peer::append_reply::Outcome;
use kelson_proto::peer::{
    Accepted, AppendReply, AppendRequest, Config, Entry, Forward, Hello, LeaderReply, LogId, Membership,
    Peer, ReadIndexReply, ReadIndexRequest, SnapshotBegin, SnapshotReply, StateHashReply, StateHashRequest,
    TransferReply, TransferRequest, Vote, VoteCheck, VoteCheckReply, VoteReply, VoteRequest,
};
use kelson_proto::v3electionpb::election_client::ElectionClient;
use kelson_proto::v3electionpb::election_server::{Election, ElectionServer};
use kelson_proto::v3electionpb::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderResponse, ProclaimRequest, ProclaimResponse,
    ResignRequest, ResignResponse, election_server,
};
use kelson_proto::v3lockpb::lock_client::LockClient;
use kelson_proto::v3lockpb::lock_server::{Lock, LockServer};
use kelson_proto::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse, lock_server};
use prost::DecodeError;
use prost::encoding::{DecodeContext, WireType};
use tonic::transport::Channel;
use tonic::{Status, Streaming};

use crate::released_api::any;

async fn crate_root() {
    use kelson_proto::{
        authpb as _, etcdserverpb as _, health as _, mvccpb as _, peer as _, v3electionpb as _, v3lockpb as _,
    };
}

async fn authpb() {
    use kelson_proto::authpb::permission as _;
    let _: &i32 = &any::<Permission>().perm_type;
    let _: &Bytes = &any::<Permission>().key;
    let _: &Bytes = &any::<Permission>().range_end;
    let _: Type = Permission::perm_type(any::<&Permission>());
    let _: () = Permission::set_perm_type(any::<&mut Permission>(), any::<Type>());
    let _: &Bytes = &any::<Role>().name;
    let _: &Vec<Permission> = &any::<Role>().key_permission;
    let _: &Bytes = &any::<User>().name;
    let _: &Bytes = &any::<User>().password;
    let _: &Vec<String> = &any::<User>().roles;
    let _: &Option<UserAddOptions> = &any::<User>().options;
    let _: &bool = &any::<UserAddOptions>().no_password;
}

async fn authpb_permission() {
    let _ = Type::Read;
    let _ = Type::Write;
    let _ = Type::Readwrite;
    let _: bool = Type::is_valid(any::<i32>());
    let _: Option<Type> = Type::from_i32(any::<i32>());
    let _: &'static str = Type::as_str_name(any::<&Type>());
    let _: Option<Type> = Type::from_str_name(any::<&str>());
}

async fn etcdserverpb() {
    use kelson_proto::etcdserverpb::{
        alarm_request as _, auth_client as _, cluster_client as _, compare as _, downgrade_request as _,
        kv_client as _, lease_client as _, maintenance_client as _, range_request as _, request_op as _,
        response_op as _, watch_client as _, watch_create_request as _, watch_request as _,
    };
    let _: &u64 = &any::<AlarmMember>().member_id;
    let _: &i32 = &any::<AlarmMember>().alarm;
    let _: AlarmType = AlarmMember::alarm(any::<&AlarmMember>());
    let _: () = AlarmMember::set_alarm(any::<&mut AlarmMember>(), any::<AlarmType>());
    let _: &i32 = &any::<AlarmRequest>().action;
    let _: &u64 = &any::<AlarmRequest>().member_id;
    let _: &i32 = &any::<AlarmRequest>().alarm;
    let _: AlarmAction = AlarmRequest::action(any::<&AlarmRequest>());
    let _: () = AlarmRequest::set_action(any::<&mut AlarmRequest>(), any::<AlarmAction>());
    let _: AlarmType = AlarmRequest::alarm(any::<&AlarmRequest>());
    let _: () = AlarmRequest::set_alarm(any::<&mut AlarmRequest>(), any::<AlarmType>());
    let _: &Option<ResponseHeader> = &any::<AlarmResponse>().header;
    let _: &Vec<AlarmMember> = &any::<AlarmResponse>().alarms;
    let _ = AlarmType::None;
    let _ = AlarmType::Nospace;
    let _ = AlarmType::Corrupt;
    let _: bool = AlarmType::is_valid(any::<i32>());
    let _: Option<AlarmType> = AlarmType::from_i32(any::<i32>());
    let _: &'static str = AlarmType::as_str_name(any::<&AlarmType>());
    let _: Option<AlarmType> = AlarmType::from_str_name(any::<&str>());
    let _: &Option<ResponseHeader> = &any::<AuthDisableResponse>().header;
    let _: &Option<ResponseHeader> = &any::<AuthEnableResponse>().header;
    let _: &String = &any::<AuthRoleAddRequest>().name;
    let _: &Option<ResponseHeader> = &any::<AuthRoleAddResponse>().header;
    let _: &String = &any::<AuthRoleDeleteRequest>().role;
    let _: &Option<ResponseHeader> = &any::<AuthRoleDeleteResponse>().header;
    let _: &String = &any::<AuthRoleGetRequest>().role;
    let _: &Option<ResponseHeader> = &any::<AuthRoleGetResponse>().header;
    let _: &Vec<Permission> = &any::<AuthRoleGetResponse>().perm;
    let _: &String = &any::<AuthRoleGrantPermissionRequest>().name;
    let _: &Option<Permission> = &any::<AuthRoleGrantPermissionRequest>().perm;
    let _: &Option<ResponseHeader> = &any::<AuthRoleGrantPermissionResponse>().header;
    let _: &Option<ResponseHeader> = &any::<AuthRoleListResponse>().header;
    let _: &Vec<String> = &any::<AuthRoleListResponse>().roles;
    let _: &String = &any::<AuthRoleRevokePermissionRequest>().role;
    let _: &Bytes = &any::<AuthRoleRevokePermissionRequest>().key;
    let _: &Bytes = &any::<AuthRoleRevokePermissionRequest>().range_end;
    let _: &Option<ResponseHeader> = &any::<AuthRoleRevokePermissionResponse>().header;
    let _: &Option<ResponseHeader> = &any::<AuthStatusResponse>().header;
    let _: &bool = &any::<AuthStatusResponse>().enabled;
    let _: &u64 = &any::<AuthStatusResponse>().auth_revision;
    let _: &String = &any::<AuthUserAddRequest>().name;
    let _: &String = &any::<AuthUserAddRequest>().password;
    let _: &Option<UserAddOptions> = &any::<AuthUserAddRequest>().options;
    let _: &String = &any::<AuthUserAddRequest>().hashed_password;
    let _: &Option<ResponseHeader> = &any::<AuthUserAddResponse>().header;
    let _: &String = &any::<AuthUserChangePasswordRequest>().name;
    let _: &String = &any::<AuthUserChangePasswordRequest>().password;
    let _: &String = &any::<AuthUserChangePasswordRequest>().hashed_password;
    let _: &Option<ResponseHeader> = &any::<AuthUserChangePasswordResponse>().header;
    let _: &String = &any::<AuthUserDeleteRequest>().name;
    let _: &Option<ResponseHeader> = &any::<AuthUserDeleteResponse>().header;
    let _: &String = &any::<AuthUserGetRequest>().name;
    let _: &Option<ResponseHeader> = &any::<AuthUserGetResponse>().header;
    let _: &Vec<String> = &any::<AuthUserGetResponse>().roles;
    let _: &String = &any::<AuthUserGrantRoleRequest>().user;
    let _: &String = &any::<AuthUserGrantRoleRequest>().role;
    let _: &Option<ResponseHeader> = &any::<AuthUserGrantRoleResponse>().header;
    let _: &Option<ResponseHeader> = &any::<AuthUserListResponse>().header;
    let _: &Vec<String> = &any::<AuthUserListResponse>().users;
    let _: &String = &any::<AuthUserRevokeRoleRequest>().name;
    let _: &String = &any::<AuthUserRevokeRoleRequest>().role;
    let _: &Option<ResponseHeader> = &any::<AuthUserRevokeRoleResponse>().header;
    let _: &String = &any::<AuthenticateRequest>().name;
    let _: &String = &any::<AuthenticateRequest>().password;
    let _: &Option<ResponseHeader> = &any::<AuthenticateResponse>().header;
    let _: &String = &any::<AuthenticateResponse>().token;
    let _: &i64 = &any::<CompactionRequest>().revision;
    let _: &bool = &any::<CompactionRequest>().physical;
    let _: &Option<ResponseHeader> = &any::<CompactionResponse>().header;
    let _: &i32 = &any::<Compare>().result;
    let _: &i32 = &any::<Compare>().target;
    let _: &Bytes = &any::<Compare>().key;
    let _: &Bytes = &any::<Compare>().range_end;
    let _: &Option<TargetUnion> = &any::<Compare>().target_union;
    let _: CompareResult = Compare::result(any::<&Compare>());
    let _: () = Compare::set_result(any::<&mut Compare>(), any::<CompareResult>());
    let _: CompareTarget = Compare::target(any::<&Compare>());
    let _: () = Compare::set_target(any::<&mut Compare>(), any::<CompareTarget>());
    let _: &Option<ResponseHeader> = &any::<DefragmentResponse>().header;
    let _: &Bytes = &any::<DeleteRangeRequest>().key;
    let _: &Bytes = &any::<DeleteRangeRequest>().range_end;
    let _: &bool = &any::<DeleteRangeRequest>().prev_kv;
    let _: &Option<ResponseHeader> = &any::<DeleteRangeResponse>().header;
    let _: &i64 = &any::<DeleteRangeResponse>().deleted;
    let _: &Vec<Bytes> = &any::<DeleteRangeResponse>().prev_kvs;
    let _: &bool = &any::<DowngradeInfo>().enabled;
    let _: &String = &any::<DowngradeInfo>().target_version;
    let _: &i32 = &any::<DowngradeRequest>().action;
    let _: &String = &any::<DowngradeRequest>().version;
    let _: DowngradeAction = DowngradeRequest::action(any::<&DowngradeRequest>());
    let _: () = DowngradeRequest::set_action(any::<&mut DowngradeRequest>(), any::<DowngradeAction>());
    let _: &Option<ResponseHeader> = &any::<DowngradeResponse>().header;
    let _: &String = &any::<DowngradeResponse>().version;
    let _: &i64 = &any::<HashKvRequest>().revision;
    let _: &Option<ResponseHeader> = &any::<HashKvResponse>().header;
    let _: &u32 = &any::<HashKvResponse>().hash;
    let _: &i64 = &any::<HashKvResponse>().compact_revision;
    let _: &i64 = &any::<HashKvResponse>().hash_revision;
    let _: &Option<ResponseHeader> = &any::<HashResponse>().header;
    let _: &u32 = &any::<HashResponse>().hash;
    let _: &i64 = &any::<LeaseGrantRequest>().ttl;
    let _: &i64 = &any::<LeaseGrantRequest>().id;
    let _: &Option<ResponseHeader> = &any::<LeaseGrantResponse>().header;
    let _: &i64 = &any::<LeaseGrantResponse>().id;
    let _: &i64 = &any::<LeaseGrantResponse>().ttl;
    let _: &String = &any::<LeaseGrantResponse>().error;
    let _: &i64 = &any::<LeaseKeepAliveRequest>().id;
    let _: &Option<ResponseHeader> = &any::<LeaseKeepAliveResponse>().header;
    let _: &i64 = &any::<LeaseKeepAliveResponse>().id;
    let _: &i64 = &any::<LeaseKeepAliveResponse>().ttl;
    let _: &Option<ResponseHeader> = &any::<LeaseLeasesResponse>().header;
    let _: &Vec<LeaseStatus> = &any::<LeaseLeasesResponse>().leases;
    let _: &i64 = &any::<LeaseRevokeRequest>().id;
    let _: &Option<ResponseHeader> = &any::<LeaseRevokeResponse>().header;
    let _: &i64 = &any::<LeaseStatus>().id;
    let _: &i64 = &any::<LeaseTimeToLiveRequest>().id;
    let _: &bool = &any::<LeaseTimeToLiveRequest>().keys;
    let _: &Option<ResponseHeader> = &any::<LeaseTimeToLiveResponse>().header;
    let _: &i64 = &any::<LeaseTimeToLiveResponse>().id;
    let _: &i64 = &any::<LeaseTimeToLiveResponse>().ttl;
    let _: &i64 = &any::<LeaseTimeToLiveResponse>().granted_ttl;
    let _: &Vec<Bytes> = &any::<LeaseTimeToLiveResponse>().keys;
    let _: &u64 = &any::<Member>().id;
    let _: &String = &any::<Member>().name;
    let _: &Vec<String> = &any::<Member>().peer_ur_ls;
    let _: &Vec<String> = &any::<Member>().client_ur_ls;
    let _: &bool = &any::<Member>().is_learner;
    let _: &Vec<String> = &any::<MemberAddRequest>().peer_ur_ls;
    let _: &bool = &any::<MemberAddRequest>().is_learner;
    let _: &Option<ResponseHeader> = &any::<MemberAddResponse>().header;
    let _: &Option<Member> = &any::<MemberAddResponse>().member;
    let _: &Vec<Member> = &any::<MemberAddResponse>().members;
    let _: &bool = &any::<MemberListRequest>().linearizable;
    let _: &Option<ResponseHeader> = &any::<MemberListResponse>().header;
    let _: &Vec<Member> = &any::<MemberListResponse>().members;
    let _: &u64 = &any::<MemberPromoteRequest>().id;
    let _: &Option<ResponseHeader> = &any::<MemberPromoteResponse>().header;
    let _: &Vec<Member> = &any::<MemberPromoteResponse>().members;
    let _: &u64 = &any::<MemberRemoveRequest>().id;
    let _: &Option<ResponseHeader> = &any::<MemberRemoveResponse>().header;
    let _: &Vec<Member> = &any::<MemberRemoveResponse>().members;
    let _: &u64 = &any::<MemberUpdateRequest>().id;
    let _: &Vec<String> = &any::<MemberUpdateRequest>().peer_ur_ls;
    let _: &Option<ResponseHeader> = &any::<MemberUpdateResponse>().header;
    let _: &Vec<Member> = &any::<MemberUpdateResponse>().members;
    let _: &u64 = &any::<MoveLeaderRequest>().target_id;
    let _: &Option<ResponseHeader> = &any::<MoveLeaderResponse>().header;
    let _: &Bytes = &any::<PutRequest>().key;
    let _: &Bytes = &any::<PutRequest>().value;
    let _: &i64 = &any::<PutRequest>().lease;
    let _: &bool = &any::<PutRequest>().prev_kv;
    let _: &bool = &any::<PutRequest>().ignore_value;
    let _: &bool = &any::<PutRequest>().ignore_lease;
    let _: &Option<ResponseHeader> = &any::<PutResponse>().header;
    let _: &Bytes = &any::<PutResponse>().prev_kv;
    let _: &Bytes = &any::<RangeRequest>().key;
    let _: &Bytes = &any::<RangeRequest>().range_end;
    let _: &i64 = &any::<RangeRequest>().limit;
    let _: &i64 = &any::<RangeRequest>().revision;
    let _: &i32 = &any::<RangeRequest>().sort_order;
    let _: &i32 = &any::<RangeRequest>().sort_target;
    let _: &bool = &any::<RangeRequest>().serializable;
    let _: &bool = &any::<RangeRequest>().keys_only;
    let _: &bool = &any::<RangeRequest>().count_only;
    let _: &i64 = &any::<RangeRequest>().min_mod_revision;
    let _: &i64 = &any::<RangeRequest>().max_mod_revision;
    let _: &i64 = &any::<RangeRequest>().min_create_revision;
    let _: &i64 = &any::<RangeRequest>().max_create_revision;
    let _: SortOrder = RangeRequest::sort_order(any::<&RangeRequest>());
    let _: () = RangeRequest::set_sort_order(any::<&mut RangeRequest>(), any::<SortOrder>());
    let _: SortTarget = RangeRequest::sort_target(any::<&RangeRequest>());
    let _: () = RangeRequest::set_sort_target(any::<&mut RangeRequest>(), any::<SortTarget>());
    let _: &Option<ResponseHeader> = &any::<RangeResponse>().header;
    let _: &Vec<Bytes> = &any::<RangeResponse>().kvs;
    let _: &bool = &any::<RangeResponse>().more;
    let _: &i64 = &any::<RangeResponse>().count;
    let _: &Option<RangeResponse> = &any::<RangeStreamResponse>().range_response;
    let _: &Option<kelson_proto::etcdserverpb::request_op::Request> = &any::<RequestOp>().request;
    let _: &u64 = &any::<ResponseHeader>().cluster_id;
    let _: &u64 = &any::<ResponseHeader>().member_id;
    let _: &i64 = &any::<ResponseHeader>().revision;
    let _: &u64 = &any::<ResponseHeader>().raft_term;
    let _: &Option<kelson_proto::etcdserverpb::response_op::Response> = &any::<ResponseOp>().response;
    let _: &Option<ResponseHeader> = &any::<SnapshotResponse>().header;
    let _: &u64 = &any::<SnapshotResponse>().remaining_bytes;
    let _: &Bytes = &any::<SnapshotResponse>().blob;
    let _: &String = &any::<SnapshotResponse>().version;
    let _: &Option<ResponseHeader> = &any::<StatusResponse>().header;
    let _: &String = &any::<StatusResponse>().version;
    let _: &i64 = &any::<StatusResponse>().db_size;
    let _: &u64 = &any::<StatusResponse>().leader;
    let _: &u64 = &any::<StatusResponse>().raft_index;
    let _: &u64 = &any::<StatusResponse>().raft_term;
    let _: &u64 = &any::<StatusResponse>().raft_applied_index;
    let _: &Vec<String> = &any::<StatusResponse>().errors;
    let _: &i64 = &any::<StatusResponse>().db_size_in_use;
    let _: &bool = &any::<StatusResponse>().is_learner;
    let _: &String = &any::<StatusResponse>().storage_version;
    let _: &i64 = &any::<StatusResponse>().db_size_quota;
    let _: &Option<DowngradeInfo> = &any::<StatusResponse>().downgrade_info;
    let _: &Vec<Compare> = &any::<TxnRequest>().compare;
    let _: &Vec<RequestOp> = &any::<TxnRequest>().success;
    let _: &Vec<RequestOp> = &any::<TxnRequest>().failure;
    let _: &Option<ResponseHeader> = &any::<TxnResponse>().header;
    let _: &bool = &any::<TxnResponse>().succeeded;
    let _: &Vec<ResponseOp> = &any::<TxnResponse>().responses;
    let _: &i64 = &any::<WatchCancelRequest>().watch_id;
    let _: &Bytes = &any::<WatchCreateRequest>().key;
    let _: &Bytes = &any::<WatchCreateRequest>().range_end;
    let _: &i64 = &any::<WatchCreateRequest>().start_revision;
    let _: &bool = &any::<WatchCreateRequest>().progress_notify;
    let _: &Vec<i32> = &any::<WatchCreateRequest>().filters;
    let _: &bool = &any::<WatchCreateRequest>().prev_kv;
    let _: &i64 = &any::<WatchCreateRequest>().watch_id;
    let _: &bool = &any::<WatchCreateRequest>().fragment;
    let _: FilterMap<Cloned<Iter<'_, i32>>, fn(i32) -> Option<FilterType>> =
        WatchCreateRequest::filters(any::<&WatchCreateRequest>());
    let _: () = WatchCreateRequest::push_filters(any::<&mut WatchCreateRequest>(), any::<FilterType>());
    let _: &Option<RequestUnion> = &any::<WatchRequest>().request_union;
    let _: &Option<ResponseHeader> = &any::<WatchResponse>().header;
    let _: &i64 = &any::<WatchResponse>().watch_id;
    let _: &bool = &any::<WatchResponse>().created;
    let _: &bool = &any::<WatchResponse>().canceled;
    let _: &i64 = &any::<WatchResponse>().compact_revision;
    let _: &String = &any::<WatchResponse>().cancel_reason;
    let _: &bool = &any::<WatchResponse>().fragment;
    let _: &Vec<Bytes> = &any::<WatchResponse>().events;
}

async fn etcdserverpb_alarm_request() {
    let _ = AlarmAction::Get;
    let _ = AlarmAction::Activate;
    let _ = AlarmAction::Deactivate;
    let _: bool = AlarmAction::is_valid(any::<i32>());
    let _: Option<AlarmAction> = AlarmAction::from_i32(any::<i32>());
    let _: &'static str = AlarmAction::as_str_name(any::<&AlarmAction>());
    let _: Option<AlarmAction> = AlarmAction::from_str_name(any::<&str>());
}

async fn etcdserverpb_auth_client() {
    let _: AuthClient<Channel> = AuthClient::new(any::<Channel>());
    let _: Result<tonic::Response<AuthEnableResponse>, Status> =
        AuthClient::auth_enable(any::<&mut AuthClient<Channel>>(), any::<AuthEnableRequest>()).await;
    let _: Result<tonic::Response<AuthDisableResponse>, Status> =
        AuthClient::auth_disable(any::<&mut AuthClient<Channel>>(), any::<AuthDisableRequest>()).await;
    let _: Result<tonic::Response<AuthStatusResponse>, Status> =
        AuthClient::auth_status(any::<&mut AuthClient<Channel>>(), any::<AuthStatusRequest>()).await;
    let _: Result<tonic::Response<AuthenticateResponse>, Status> =
        AuthClient::authenticate(any::<&mut AuthClient<Channel>>(), any::<AuthenticateRequest>()).await;
    let _: Result<tonic::Response<AuthUserAddResponse>, Status> =
        AuthClient::user_add(any::<&mut AuthClient<Channel>>(), any::<AuthUserAddRequest>()).await;
    let _: Result<tonic::Response<AuthUserGetResponse>, Status> =
        AuthClient::user_get(any::<&mut AuthClient<Channel>>(), any::<AuthUserGetRequest>()).await;
    let _: Result<tonic::Response<AuthUserListResponse>, Status> =
        AuthClient::user_list(any::<&mut AuthClient<Channel>>(), any::<AuthUserListRequest>()).await;
    let _: Result<tonic::Response<AuthUserDeleteResponse>, Status> =
        AuthClient::user_delete(any::<&mut AuthClient<Channel>>(), any::<AuthUserDeleteRequest>()).await;
    let _: Result<tonic::Response<AuthUserChangePasswordResponse>, Status> =
        AuthClient::user_change_password(
            any::<&mut AuthClient<Channel>>(),
            any::<AuthUserChangePasswordRequest>(),
        )
        .await;
    let _: Result<tonic::Response<AuthUserGrantRoleResponse>, Status> = AuthClient::user_grant_role(
        any::<&mut AuthClient<Channel>>(),
        any::<AuthUserGrantRoleRequest>(),
    )
    .await;
    let _: Result<tonic::Response<AuthUserRevokeRoleResponse>, Status> = AuthClient::user_revoke_role(
        any::<&mut AuthClient<Channel>>(),
        any::<AuthUserRevokeRoleRequest>(),
    )
    .await;
    let _: Result<tonic::Response<AuthRoleAddResponse>, Status> =
        AuthClient::role_add(any::<&mut AuthClient<Channel>>(), any::<AuthRoleAddRequest>()).await;
    let _: Result<tonic::Response<AuthRoleGetResponse>, Status> =
        AuthClient::role_get(any::<&mut AuthClient<Channel>>(), any::<AuthRoleGetRequest>()).await;
    let _: Result<tonic::Response<AuthRoleListResponse>, Status> =
        AuthClient::role_list(any::<&mut AuthClient<Channel>>(), any::<AuthRoleListRequest>()).await;
    let _: Result<tonic::Response<AuthRoleDeleteResponse>, Status> =
        AuthClient::role_delete(any::<&mut AuthClient<Channel>>(), any::<AuthRoleDeleteRequest>()).await;
    let _: Result<tonic::Response<AuthRoleGrantPermissionResponse>, Status> =
        AuthClient::role_grant_permission(
            any::<&mut AuthClient<Channel>>(),
            any::<AuthRoleGrantPermissionRequest>(),
        )
        .await;
    let _: Result<tonic::Response<AuthRoleRevokePermissionResponse>, Status> =
        AuthClient::role_revoke_permission(
            any::<&mut AuthClient<Channel>>(),
            any::<AuthRoleRevokePermissionRequest>(),
        )
        .await;
}

async fn etcdserverpb_auth_server() {
    async fn auth<S: Auth>() {
        let _: Result<tonic::Response<AuthEnableResponse>, Status> =
            <S as Auth>::auth_enable(any::<&S>(), any::<tonic::Request<AuthEnableRequest>>()).await;
        let _: Result<tonic::Response<AuthDisableResponse>, Status> =
            <S as Auth>::auth_disable(any::<&S>(), any::<tonic::Request<AuthDisableRequest>>()).await;
        let _: Result<tonic::Response<AuthStatusResponse>, Status> =
            <S as Auth>::auth_status(any::<&S>(), any::<tonic::Request<AuthStatusRequest>>()).await;
        let _: Result<tonic::Response<AuthenticateResponse>, Status> =
            <S as Auth>::authenticate(any::<&S>(), any::<tonic::Request<AuthenticateRequest>>()).await;
        let _: Result<tonic::Response<AuthUserAddResponse>, Status> =
            <S as Auth>::user_add(any::<&S>(), any::<tonic::Request<AuthUserAddRequest>>()).await;
        let _: Result<tonic::Response<AuthUserGetResponse>, Status> =
            <S as Auth>::user_get(any::<&S>(), any::<tonic::Request<AuthUserGetRequest>>()).await;
        let _: Result<tonic::Response<AuthUserListResponse>, Status> =
            <S as Auth>::user_list(any::<&S>(), any::<tonic::Request<AuthUserListRequest>>()).await;
        let _: Result<tonic::Response<AuthUserDeleteResponse>, Status> =
            <S as Auth>::user_delete(any::<&S>(), any::<tonic::Request<AuthUserDeleteRequest>>()).await;
        let _: Result<tonic::Response<AuthUserChangePasswordResponse>, Status> =
            <S as Auth>::user_change_password(
                any::<&S>(),
                any::<tonic::Request<AuthUserChangePasswordRequest>>(),
            )
            .await;
        let _: Result<tonic::Response<AuthUserGrantRoleResponse>, Status> =
            <S as Auth>::user_grant_role(any::<&S>(), any::<tonic::Request<AuthUserGrantRoleRequest>>())
                .await;
        let _: Result<tonic::Response<AuthUserRevokeRoleResponse>, Status> =
            <S as Auth>::user_revoke_role(any::<&S>(), any::<tonic::Request<AuthUserRevokeRoleRequest>>())
                .await;
        let _: Result<tonic::Response<AuthRoleAddResponse>, Status> =
            <S as Auth>::role_add(any::<&S>(), any::<tonic::Request<AuthRoleAddRequest>>()).await;
        let _: Result<tonic::Response<AuthRoleGetResponse>, Status> =
            <S as Auth>::role_get(any::<&S>(), any::<tonic::Request<AuthRoleGetRequest>>()).await;
        let _: Result<tonic::Response<AuthRoleListResponse>, Status> =
            <S as Auth>::role_list(any::<&S>(), any::<tonic::Request<AuthRoleListRequest>>()).await;
        let _: Result<tonic::Response<AuthRoleDeleteResponse>, Status> =
            <S as Auth>::role_delete(any::<&S>(), any::<tonic::Request<AuthRoleDeleteRequest>>()).await;
        let _: Result<tonic::Response<AuthRoleGrantPermissionResponse>, Status> =
            <S as Auth>::role_grant_permission(
                any::<&S>(),
                any::<tonic::Request<AuthRoleGrantPermissionRequest>>(),
            )
            .await;
        let _: Result<tonic::Response<AuthRoleRevokePermissionResponse>, Status> =
            <S as Auth>::role_revoke_permission(
                any::<&S>(),
                any::<tonic::Request<AuthRoleRevokePermissionRequest>>(),
            )
            .await;
    }
    async fn auth_server<T>() {
        let _: AuthServer<T> = <AuthServer<T>>::new(any::<T>());
        let _: AuthServer<T> = <AuthServer<T>>::from_arc(any::<Arc<T>>());
    }
    let _: &str = auth_server::SERVICE_NAME;
}

async fn etcdserverpb_cluster_client() {
    let _: ClusterClient<Channel> = ClusterClient::new(any::<Channel>());
    let _: Result<tonic::Response<MemberAddResponse>, Status> =
        ClusterClient::member_add(any::<&mut ClusterClient<Channel>>(), any::<MemberAddRequest>()).await;
    let _: Result<tonic::Response<MemberRemoveResponse>, Status> =
        ClusterClient::member_remove(any::<&mut ClusterClient<Channel>>(), any::<MemberRemoveRequest>())
            .await;
    let _: Result<tonic::Response<MemberUpdateResponse>, Status> =
        ClusterClient::member_update(any::<&mut ClusterClient<Channel>>(), any::<MemberUpdateRequest>())
            .await;
    let _: Result<tonic::Response<MemberListResponse>, Status> =
        ClusterClient::member_list(any::<&mut ClusterClient<Channel>>(), any::<MemberListRequest>()).await;
    let _: Result<tonic::Response<MemberPromoteResponse>, Status> = ClusterClient::member_promote(
        any::<&mut ClusterClient<Channel>>(),
        any::<MemberPromoteRequest>(),
    )
    .await;
}

async fn etcdserverpb_cluster_server() {
    async fn cluster<S: Cluster>() {
        let _: Result<tonic::Response<MemberAddResponse>, Status> =
            <S as Cluster>::member_add(any::<&S>(), any::<tonic::Request<MemberAddRequest>>()).await;
        let _: Result<tonic::Response<MemberRemoveResponse>, Status> =
            <S as Cluster>::member_remove(any::<&S>(), any::<tonic::Request<MemberRemoveRequest>>()).await;
        let _: Result<tonic::Response<MemberUpdateResponse>, Status> =
            <S as Cluster>::member_update(any::<&S>(), any::<tonic::Request<MemberUpdateRequest>>()).await;
        let _: Result<tonic::Response<MemberListResponse>, Status> =
            <S as Cluster>::member_list(any::<&S>(), any::<tonic::Request<MemberListRequest>>()).await;
        let _: Result<tonic::Response<MemberPromoteResponse>, Status> =
            <S as Cluster>::member_promote(any::<&S>(), any::<tonic::Request<MemberPromoteRequest>>()).await;
    }
    async fn cluster_server<T>() {
        let _: ClusterServer<T> = <ClusterServer<T>>::new(any::<T>());
        let _: ClusterServer<T> = <ClusterServer<T>>::from_arc(any::<Arc<T>>());
    }
    let _: &str = cluster_server::SERVICE_NAME;
}

async fn etcdserverpb_compare() {
    let _ = CompareResult::Equal;
    let _ = CompareResult::Greater;
    let _ = CompareResult::Less;
    let _ = CompareResult::NotEqual;
    let _: bool = CompareResult::is_valid(any::<i32>());
    let _: Option<CompareResult> = CompareResult::from_i32(any::<i32>());
    let _: &'static str = CompareResult::as_str_name(any::<&CompareResult>());
    let _: Option<CompareResult> = CompareResult::from_str_name(any::<&str>());
    let _ = CompareTarget::Version;
    let _ = CompareTarget::Create;
    let _ = CompareTarget::Mod;
    let _ = CompareTarget::Value;
    let _ = CompareTarget::Lease;
    let _: bool = CompareTarget::is_valid(any::<i32>());
    let _: Option<CompareTarget> = CompareTarget::from_i32(any::<i32>());
    let _: &'static str = CompareTarget::as_str_name(any::<&CompareTarget>());
    let _: Option<CompareTarget> = CompareTarget::from_str_name(any::<&str>());
    let _ = TargetUnion::Version(any::<i64>());
    let _ = TargetUnion::CreateRevision(any::<i64>());
    let _ = TargetUnion::ModRevision(any::<i64>());
    let _ = TargetUnion::Value(any::<Bytes>());
    let _ = TargetUnion::Lease(any::<i64>());
    async fn encode<A0: BufMut>() {
        let _: () = TargetUnion::encode(any::<&TargetUnion>(), any::<&mut A0>());
    }
    async fn merge<A0: Buf>() {
        let _: Result<(), DecodeError> = TargetUnion::merge(
            any::<&mut Option<TargetUnion>>(),
            any::<u32>(),
            any::<WireType>(),
            any::<&mut A0>(),
            any::<DecodeContext>(),
        );
    }
    let _: usize = TargetUnion::encoded_len(any::<&TargetUnion>());
}

async fn etcdserverpb_downgrade_request() {
    let _ = DowngradeAction::Validate;
    let _ = DowngradeAction::Enable;
    let _ = DowngradeAction::Cancel;
    let _: bool = DowngradeAction::is_valid(any::<i32>());
    let _: Option<DowngradeAction> = DowngradeAction::from_i32(any::<i32>());
    let _: &'static str = DowngradeAction::as_str_name(any::<&DowngradeAction>());
    let _: Option<DowngradeAction> = DowngradeAction::from_str_name(any::<&str>());
}

async fn etcdserverpb_kv_client() {
    let _: KvClient<Channel> = KvClient::new(any::<Channel>());
    let _: Result<tonic::Response<RangeResponse>, Status> =
        KvClient::range(any::<&mut KvClient<Channel>>(), any::<RangeRequest>()).await;
    let _: Result<tonic::Response<Streaming<RangeStreamResponse>>, Status> =
        KvClient::range_stream(any::<&mut KvClient<Channel>>(), any::<RangeRequest>()).await;
    let _: Result<tonic::Response<PutResponse>, Status> =
        KvClient::put(any::<&mut KvClient<Channel>>(), any::<PutRequest>()).await;
    let _: Result<tonic::Response<DeleteRangeResponse>, Status> =
        KvClient::delete_range(any::<&mut KvClient<Channel>>(), any::<DeleteRangeRequest>()).await;
    let _: Result<tonic::Response<TxnResponse>, Status> =
        KvClient::txn(any::<&mut KvClient<Channel>>(), any::<TxnRequest>()).await;
    let _: Result<tonic::Response<CompactionResponse>, Status> =
        KvClient::compact(any::<&mut KvClient<Channel>>(), any::<CompactionRequest>()).await;
}

async fn etcdserverpb_kv_server() {
    async fn kv<S: Kv>() {
        let _: Result<tonic::Response<RangeResponse>, Status> =
            <S as Kv>::range(any::<&S>(), any::<tonic::Request<RangeRequest>>()).await;
        any::<S::RangeStreamStream>();
        let _: Result<tonic::Response<S::RangeStreamStream>, Status> =
            <S as Kv>::range_stream(any::<&S>(), any::<tonic::Request<RangeRequest>>()).await;
        let _: Result<tonic::Response<PutResponse>, Status> =
            <S as Kv>::put(any::<&S>(), any::<tonic::Request<PutRequest>>()).await;
        let _: Result<tonic::Response<DeleteRangeResponse>, Status> =
            <S as Kv>::delete_range(any::<&S>(), any::<tonic::Request<DeleteRangeRequest>>()).await;
        let _: Result<tonic::Response<TxnResponse>, Status> =
            <S as Kv>::txn(any::<&S>(), any::<tonic::Request<TxnRequest>>()).await;
        let _: Result<tonic::Response<CompactionResponse>, Status> =
            <S as Kv>::compact(any::<&S>(), any::<tonic::Request<CompactionRequest>>()).await;
    }
    async fn kv_server<T>() {
        let _: KvServer<T> = <KvServer<T>>::new(any::<T>());
        let _: KvServer<T> = <KvServer<T>>::from_arc(any::<Arc<T>>());
    }
    let _: &str = kv_server::SERVICE_NAME;
}

async fn etcdserverpb_lease_client() {
    let _: LeaseClient<Channel> = LeaseClient::new(any::<Channel>());
    let _: Result<tonic::Response<LeaseGrantResponse>, Status> =
        LeaseClient::lease_grant(any::<&mut LeaseClient<Channel>>(), any::<LeaseGrantRequest>()).await;
    let _: Result<tonic::Response<LeaseRevokeResponse>, Status> =
        LeaseClient::lease_revoke(any::<&mut LeaseClient<Channel>>(), any::<LeaseRevokeRequest>()).await;
    let _: Result<tonic::Response<Streaming<LeaseKeepAliveResponse>>, Status> =
        LeaseClient::lease_keep_alive(
            any::<&mut LeaseClient<Channel>>(),
            any::<futures::stream::Empty<LeaseKeepAliveRequest>>(),
        )
        .await;
    let _: Result<tonic::Response<LeaseTimeToLiveResponse>, Status> = LeaseClient::lease_time_to_live(
        any::<&mut LeaseClient<Channel>>(),
        any::<LeaseTimeToLiveRequest>(),
    )
    .await;
    let _: Result<tonic::Response<LeaseLeasesResponse>, Status> =
        LeaseClient::lease_leases(any::<&mut LeaseClient<Channel>>(), any::<LeaseLeasesRequest>()).await;
}

async fn etcdserverpb_lease_server() {
    async fn lease<S: Lease>() {
        let _: Result<tonic::Response<LeaseGrantResponse>, Status> =
            <S as Lease>::lease_grant(any::<&S>(), any::<tonic::Request<LeaseGrantRequest>>()).await;
        let _: Result<tonic::Response<LeaseRevokeResponse>, Status> =
            <S as Lease>::lease_revoke(any::<&S>(), any::<tonic::Request<LeaseRevokeRequest>>()).await;
        any::<S::LeaseKeepAliveStream>();
        let _: Result<tonic::Response<S::LeaseKeepAliveStream>, Status> = <S as Lease>::lease_keep_alive(
            any::<&S>(),
            any::<tonic::Request<Streaming<LeaseKeepAliveRequest>>>(),
        )
        .await;
        let _: Result<tonic::Response<LeaseTimeToLiveResponse>, Status> =
            <S as Lease>::lease_time_to_live(any::<&S>(), any::<tonic::Request<LeaseTimeToLiveRequest>>())
                .await;
        let _: Result<tonic::Response<LeaseLeasesResponse>, Status> =
            <S as Lease>::lease_leases(any::<&S>(), any::<tonic::Request<LeaseLeasesRequest>>()).await;
    }
    async fn lease_server<T>() {
        let _: LeaseServer<T> = <LeaseServer<T>>::new(any::<T>());
        let _: LeaseServer<T> = <LeaseServer<T>>::from_arc(any::<Arc<T>>());
    }
    let _: &str = lease_server::SERVICE_NAME;
}

async fn etcdserverpb_maintenance_client() {
    let _: MaintenanceClient<Channel> = MaintenanceClient::new(any::<Channel>());
    let _: Result<tonic::Response<AlarmResponse>, Status> =
        MaintenanceClient::alarm(any::<&mut MaintenanceClient<Channel>>(), any::<AlarmRequest>()).await;
    let _: Result<tonic::Response<StatusResponse>, Status> =
        MaintenanceClient::status(any::<&mut MaintenanceClient<Channel>>(), any::<StatusRequest>()).await;
    let _: Result<tonic::Response<DefragmentResponse>, Status> = MaintenanceClient::defragment(
        any::<&mut MaintenanceClient<Channel>>(),
        any::<DefragmentRequest>(),
    )
    .await;
    let _: Result<tonic::Response<HashResponse>, Status> =
        MaintenanceClient::hash(any::<&mut MaintenanceClient<Channel>>(), any::<HashRequest>()).await;
    let _: Result<tonic::Response<HashKvResponse>, Status> =
        MaintenanceClient::hash_kv(any::<&mut MaintenanceClient<Channel>>(), any::<HashKvRequest>()).await;
    let _: Result<tonic::Response<Streaming<SnapshotResponse>>, Status> =
        MaintenanceClient::snapshot(any::<&mut MaintenanceClient<Channel>>(), any::<SnapshotRequest>()).await;
    let _: Result<tonic::Response<MoveLeaderResponse>, Status> = MaintenanceClient::move_leader(
        any::<&mut MaintenanceClient<Channel>>(),
        any::<MoveLeaderRequest>(),
    )
    .await;
    let _: Result<tonic::Response<DowngradeResponse>, Status> = MaintenanceClient::downgrade(
        any::<&mut MaintenanceClient<Channel>>(),
        any::<DowngradeRequest>(),
    )
    .await;
}

async fn etcdserverpb_maintenance_server() {
    async fn maintenance<S: Maintenance>() {
        let _: Result<tonic::Response<AlarmResponse>, Status> =
            <S as Maintenance>::alarm(any::<&S>(), any::<tonic::Request<AlarmRequest>>()).await;
        let _: Result<tonic::Response<StatusResponse>, Status> =
            <S as Maintenance>::status(any::<&S>(), any::<tonic::Request<StatusRequest>>()).await;
        let _: Result<tonic::Response<DefragmentResponse>, Status> =
            <S as Maintenance>::defragment(any::<&S>(), any::<tonic::Request<DefragmentRequest>>()).await;
        let _: Result<tonic::Response<HashResponse>, Status> =
            <S as Maintenance>::hash(any::<&S>(), any::<tonic::Request<HashRequest>>()).await;
        let _: Result<tonic::Response<HashKvResponse>, Status> =
            <S as Maintenance>::hash_kv(any::<&S>(), any::<tonic::Request<HashKvRequest>>()).await;
        any::<S::SnapshotStream>();
        let _: Result<tonic::Response<S::SnapshotStream>, Status> =
            <S as Maintenance>::snapshot(any::<&S>(), any::<tonic::Request<SnapshotRequest>>()).await;
        let _: Result<tonic::Response<MoveLeaderResponse>, Status> =
            <S as Maintenance>::move_leader(any::<&S>(), any::<tonic::Request<MoveLeaderRequest>>()).await;
        let _: Result<tonic::Response<DowngradeResponse>, Status> =
            <S as Maintenance>::downgrade(any::<&S>(), any::<tonic::Request<DowngradeRequest>>()).await;
    }
    async fn maintenance_server<T>() {
        let _: MaintenanceServer<T> = <MaintenanceServer<T>>::new(any::<T>());
        let _: MaintenanceServer<T> = <MaintenanceServer<T>>::from_arc(any::<Arc<T>>());
    }
    let _: &str = maintenance_server::SERVICE_NAME;
}

async fn etcdserverpb_range_request() {
    let _ = SortOrder::None;
    let _ = SortOrder::Ascend;
    let _ = SortOrder::Descend;
    let _: bool = SortOrder::is_valid(any::<i32>());
    let _: Option<SortOrder> = SortOrder::from_i32(any::<i32>());
    let _: &'static str = SortOrder::as_str_name(any::<&SortOrder>());
    let _: Option<SortOrder> = SortOrder::from_str_name(any::<&str>());
    let _ = SortTarget::Key;
    let _ = SortTarget::Version;
    let _ = SortTarget::Create;
    let _ = SortTarget::Mod;
    let _ = SortTarget::Value;
    let _: bool = SortTarget::is_valid(any::<i32>());
    let _: Option<SortTarget> = SortTarget::from_i32(any::<i32>());
    let _: &'static str = SortTarget::as_str_name(any::<&SortTarget>());
    let _: Option<SortTarget> = SortTarget::from_str_name(any::<&str>());
}

async fn etcdserverpb_request_op() {
    use kelson_proto::etcdserverpb::request_op::Request as _;
    let _ = kelson_proto::etcdserverpb::request_op::Request::RequestRange(any::<RangeRequest>());
    let _ = kelson_proto::etcdserverpb::request_op::Request::RequestPut(any::<PutRequest>());
    let _ = kelson_proto::etcdserverpb::request_op::Request::RequestDeleteRange(any::<DeleteRangeRequest>());
    let _ = kelson_proto::etcdserverpb::request_op::Request::RequestTxn(any::<TxnRequest>());
    async fn encode_2<A0: BufMut>() {
        let _: () = kelson_proto::etcdserverpb::request_op::Request::encode(
            any::<&kelson_proto::etcdserverpb::request_op::Request>(),
            any::<&mut A0>(),
        );
    }
    async fn merge_2<A0: Buf>() {
        let _: Result<(), DecodeError> = kelson_proto::etcdserverpb::request_op::Request::merge(
            any::<&mut Option<kelson_proto::etcdserverpb::request_op::Request>>(),
            any::<u32>(),
            any::<WireType>(),
            any::<&mut A0>(),
            any::<DecodeContext>(),
        );
    }
    let _: usize = kelson_proto::etcdserverpb::request_op::Request::encoded_len(any::<
        &kelson_proto::etcdserverpb::request_op::Request,
    >());
}

async fn etcdserverpb_response_op() {
    use kelson_proto::etcdserverpb::response_op::Response as _;
    let _ = kelson_proto::etcdserverpb::response_op::Response::ResponseRange(any::<RangeResponse>());
    let _ = kelson_proto::etcdserverpb::response_op::Response::ResponsePut(any::<PutResponse>());
    let _ =
        kelson_proto::etcdserverpb::response_op::Response::ResponseDeleteRange(any::<DeleteRangeResponse>());
    let _ = kelson_proto::etcdserverpb::response_op::Response::ResponseTxn(any::<TxnResponse>());
    async fn encode_3<A0: BufMut>() {
        let _: () = kelson_proto::etcdserverpb::response_op::Response::encode(
            any::<&kelson_proto::etcdserverpb::response_op::Response>(),
            any::<&mut A0>(),
        );
    }
    async fn merge_3<A0: Buf>() {
        let _: Result<(), DecodeError> = kelson_proto::etcdserverpb::response_op::Response::merge(
            any::<&mut Option<kelson_proto::etcdserverpb::response_op::Response>>(),
            any::<u32>(),
            any::<WireType>(),
            any::<&mut A0>(),
            any::<DecodeContext>(),
        );
    }
    let _: usize = kelson_proto::etcdserverpb::response_op::Response::encoded_len(any::<
        &kelson_proto::etcdserverpb::response_op::Response,
    >());
}

async fn etcdserverpb_watch_client() {
    let _: WatchClient<Channel> = WatchClient::new(any::<Channel>());
    let _: Result<tonic::Response<Streaming<WatchResponse>>, Status> = WatchClient::watch(
        any::<&mut WatchClient<Channel>>(),
        any::<futures::stream::Empty<WatchRequest>>(),
    )
    .await;
}

async fn etcdserverpb_watch_create_request() {
    let _ = FilterType::Noput;
    let _ = FilterType::Nodelete;
    let _: bool = FilterType::is_valid(any::<i32>());
    let _: Option<FilterType> = FilterType::from_i32(any::<i32>());
    let _: &'static str = FilterType::as_str_name(any::<&FilterType>());
    let _: Option<FilterType> = FilterType::from_str_name(any::<&str>());
}

async fn etcdserverpb_watch_request() {
    let _ = RequestUnion::CreateRequest(any::<WatchCreateRequest>());
    let _ = RequestUnion::CancelRequest(any::<WatchCancelRequest>());
    let _ = RequestUnion::ProgressRequest(any::<WatchProgressRequest>());
    async fn encode_4<A0: BufMut>() {
        let _: () = RequestUnion::encode(any::<&RequestUnion>(), any::<&mut A0>());
    }
    async fn merge_4<A0: Buf>() {
        let _: Result<(), DecodeError> = RequestUnion::merge(
            any::<&mut Option<RequestUnion>>(),
            any::<u32>(),
            any::<WireType>(),
            any::<&mut A0>(),
            any::<DecodeContext>(),
        );
    }
    let _: usize = RequestUnion::encoded_len(any::<&RequestUnion>());
}

async fn etcdserverpb_watch_server() {
    let _: &str = watch_server::SERVICE_NAME;
    async fn watch<S: Watch>() {
        any::<S::WatchStream>();
        let _: Result<tonic::Response<S::WatchStream>, Status> =
            <S as Watch>::watch(any::<&S>(), any::<tonic::Request<Streaming<WatchRequest>>>()).await;
    }
    async fn watch_server<T>() {
        let _: WatchServer<T> = <WatchServer<T>>::new(any::<T>());
        let _: WatchServer<T> = <WatchServer<T>>::from_arc(any::<Arc<T>>());
    }
}

async fn health() {
    use kelson_proto::health::{health_check_response as _, health_client as _};
    let _: &String = &any::<HealthCheckRequest>().service;
    let _: &i32 = &any::<HealthCheckResponse>().status;
    let _: ServingStatus = HealthCheckResponse::status(any::<&HealthCheckResponse>());
    let _: () = HealthCheckResponse::set_status(any::<&mut HealthCheckResponse>(), any::<ServingStatus>());
}

async fn health_health_check_response() {
    let _ = ServingStatus::Unknown;
    let _ = ServingStatus::Serving;
    let _ = ServingStatus::NotServing;
    let _ = ServingStatus::ServiceUnknown;
    let _: bool = ServingStatus::is_valid(any::<i32>());
    let _: Option<ServingStatus> = ServingStatus::from_i32(any::<i32>());
    let _: &'static str = ServingStatus::as_str_name(any::<&ServingStatus>());
    let _: Option<ServingStatus> = ServingStatus::from_str_name(any::<&str>());
}

async fn health_health_client() {
    let _: HealthClient<Channel> = HealthClient::new(any::<Channel>());
    let _: Result<tonic::Response<HealthCheckResponse>, Status> =
        HealthClient::check(any::<&mut HealthClient<Channel>>(), any::<HealthCheckRequest>()).await;
    let _: Result<tonic::Response<Streaming<HealthCheckResponse>>, Status> =
        HealthClient::watch(any::<&mut HealthClient<Channel>>(), any::<HealthCheckRequest>()).await;
}

async fn health_health_server() {
    async fn health<S: Health>() {
        let _: Result<tonic::Response<HealthCheckResponse>, Status> =
            <S as Health>::check(any::<&S>(), any::<tonic::Request<HealthCheckRequest>>()).await;
        any::<S::WatchStream>();
        let _: Result<tonic::Response<S::WatchStream>, Status> =
            <S as Health>::watch(any::<&S>(), any::<tonic::Request<HealthCheckRequest>>()).await;
    }
    async fn health_server<T>() {
        let _: HealthServer<T> = <HealthServer<T>>::new(any::<T>());
        let _: HealthServer<T> = <HealthServer<T>>::from_arc(any::<Arc<T>>());
    }
    let _: &str = health_server::SERVICE_NAME;
}

async fn mvccpb() {
    use kelson_proto::mvccpb::event as _;
    let _: &i32 = &any::<Event>().r#type;
    let _: &Option<KeyValue> = &any::<Event>().kv;
    let _: &Option<KeyValue> = &any::<Event>().prev_kv;
    let _: EventType = Event::r#type(any::<&Event>());
    let _: () = Event::set_type(any::<&mut Event>(), any::<EventType>());
    let _: &Bytes = &any::<KeyValue>().key;
    let _: &i64 = &any::<KeyValue>().create_revision;
    let _: &i64 = &any::<KeyValue>().mod_revision;
    let _: &i64 = &any::<KeyValue>().version;
    let _: &Bytes = &any::<KeyValue>().value;
    let _: &i64 = &any::<KeyValue>().lease;
}

async fn mvccpb_event() {
    let _ = EventType::Put;
    let _ = EventType::Delete;
    let _: bool = EventType::is_valid(any::<i32>());
    let _: Option<EventType> = EventType::from_i32(any::<i32>());
    let _: &'static str = EventType::as_str_name(any::<&EventType>());
    let _: Option<EventType> = EventType::from_str_name(any::<&str>());
}

async fn peer() {
    use kelson_proto::peer::{LeaderRequest as _, append_reply as _};
    let _: &Option<LogId> = &any::<Accepted>().matching;
    let _: &Option<Outcome> = &any::<AppendReply>().outcome;
    let _: &Option<Vote> = &any::<AppendRequest>().vote;
    let _: &Option<LogId> = &any::<AppendRequest>().previous;
    let _: &Vec<Entry> = &any::<AppendRequest>().entries;
    let _: &Option<LogId> = &any::<AppendRequest>().commit;
    let _: &bool = &any::<AppendRequest>().quiet;
    let _: &Vec<u64> = &any::<Config>().voters;
    let _: &Option<LogId> = &any::<Entry>().id;
    let _: &Bytes = &any::<Entry>().payload;
    let _: &Vec<Bytes> = &any::<Forward>().proposals;
    let _: &u64 = &any::<Hello>().cluster_id;
    let _: &u64 = &any::<Hello>().from;
    let _: &u64 = &any::<Hello>().to;
    let _: &u32 = &any::<Hello>().version;
    let _: &u32 = &any::<Hello>().purpose;
    let _: &String = &any::<Hello>().refusal;
    let _: &u64 = &any::<LeaderReply>().token;
    let _: &Bytes = &any::<LeaderReply>().body;
    let _: &String = &any::<LeaderReply>().refusal;
    let _: &bool = &any::<LeaderReply>().not_leader;
    let _: &u64 = &any::<kelson_proto::peer::LeaderRequest>().token;
    let _: &Bytes = &any::<kelson_proto::peer::LeaderRequest>().body;
    let _: &u64 = &any::<LogId>().term;
    let _: &u64 = &any::<LogId>().index;
    let _: &Vec<Config> = &any::<Membership>().configs;
    let _: &Vec<Peer> = &any::<Membership>().peers;
    let _: &u64 = &any::<Peer>().id;
    let _: &Vec<String> = &any::<Peer>().urls;
    let _: &u64 = &any::<ReadIndexReply>().token;
    let _: &bool = &any::<ReadIndexReply>().confirmed;
    let _: &Option<LogId> = &any::<ReadIndexReply>().index;
    let _: &u64 = &any::<ReadIndexRequest>().token;
    let _: &Option<Vote> = &any::<ReadIndexRequest>().vote;
    let _: &Option<Vote> = &any::<SnapshotBegin>().vote;
    let _: &Option<LogId> = &any::<SnapshotBegin>().last;
    let _: &Option<LogId> = &any::<SnapshotBegin>().membership_at;
    let _: &Bytes = &any::<SnapshotBegin>().membership;
    let _: &Option<Vote> = &any::<SnapshotReply>().vote;
    let _: &String = &any::<SnapshotReply>().error;
    let _: &bool = &any::<StateHashReply>().known;
    let _: &u64 = &any::<StateHashReply>().term;
    let _: &u64 = &any::<StateHashReply>().hash;
    let _: &u64 = &any::<StateHashRequest>().index;
    let _: &u32 = &any::<StateHashRequest>().formula;
    let _: &bool = &any::<TransferReply>().accepted;
    let _: &Option<Vote> = &any::<TransferReply>().expected_vote;
    let _: &Option<Vote> = &any::<TransferReply>().actual_vote;
    let _: &Option<LogId> = &any::<TransferReply>().expected_last;
    let _: &Option<LogId> = &any::<TransferReply>().actual_last;
    let _: &Option<Vote> = &any::<TransferRequest>().from;
    let _: &u64 = &any::<TransferRequest>().to;
    let _: &Option<LogId> = &any::<TransferRequest>().last;
    let _: &u64 = &any::<Vote>().term;
    let _: &u64 = &any::<Vote>().node;
    let _: &bool = &any::<Vote>().committed;
    let _: &u64 = &any::<VoteCheck>().round;
    let _: &u64 = &any::<VoteCheckReply>().round;
    let _: &Option<Vote> = &any::<VoteCheckReply>().vote;
    let _: &Option<Vote> = &any::<VoteReply>().vote;
    let _: &Option<LogId> = &any::<VoteReply>().last;
    let _: &bool = &any::<VoteReply>().granted;
    let _: &Option<Vote> = &any::<VoteRequest>().vote;
    let _: &Option<LogId> = &any::<VoteRequest>().last;
    let _: &bool = &any::<VoteRequest>().leadership_transfer;
}

async fn peer_append_reply() {
    let _ = Outcome::Accepted(any::<Accepted>());
    let _ = Outcome::Conflict(any::<LogId>());
    let _ = Outcome::HigherVote(any::<Vote>());
    async fn encode_5<A0: BufMut>() {
        let _: () = Outcome::encode(any::<&Outcome>(), any::<&mut A0>());
    }
    async fn merge_5<A0: Buf>() {
        let _: Result<(), DecodeError> = Outcome::merge(
            any::<&mut Option<Outcome>>(),
            any::<u32>(),
            any::<WireType>(),
            any::<&mut A0>(),
            any::<DecodeContext>(),
        );
    }
    let _: usize = Outcome::encoded_len(any::<&Outcome>());
}

async fn v3electionpb() {
    use kelson_proto::v3electionpb::{LeaderRequest as _, election_client as _};
    let _: &Bytes = &any::<CampaignRequest>().name;
    let _: &i64 = &any::<CampaignRequest>().lease;
    let _: &Bytes = &any::<CampaignRequest>().value;
    let _: &Option<ResponseHeader> = &any::<CampaignResponse>().header;
    let _: &Option<LeaderKey> = &any::<CampaignResponse>().leader;
    let _: &Bytes = &any::<LeaderKey>().name;
    let _: &Bytes = &any::<LeaderKey>().key;
    let _: &i64 = &any::<LeaderKey>().rev;
    let _: &i64 = &any::<LeaderKey>().lease;
    let _: &Bytes = &any::<kelson_proto::v3electionpb::LeaderRequest>().name;
    let _: &Option<ResponseHeader> = &any::<LeaderResponse>().header;
    let _: &Bytes = &any::<LeaderResponse>().kv;
    let _: &Option<LeaderKey> = &any::<ProclaimRequest>().leader;
    let _: &Bytes = &any::<ProclaimRequest>().value;
    let _: &Option<ResponseHeader> = &any::<ProclaimResponse>().header;
    let _: &Option<LeaderKey> = &any::<ResignRequest>().leader;
    let _: &Option<ResponseHeader> = &any::<ResignResponse>().header;
}

async fn v3electionpb_election_client() {
    let _: ElectionClient<Channel> = ElectionClient::new(any::<Channel>());
    let _: Result<tonic::Response<CampaignResponse>, Status> =
        ElectionClient::campaign(any::<&mut ElectionClient<Channel>>(), any::<CampaignRequest>()).await;
    let _: Result<tonic::Response<ProclaimResponse>, Status> =
        ElectionClient::proclaim(any::<&mut ElectionClient<Channel>>(), any::<ProclaimRequest>()).await;
    let _: Result<tonic::Response<LeaderResponse>, Status> = ElectionClient::leader(
        any::<&mut ElectionClient<Channel>>(),
        any::<kelson_proto::v3electionpb::LeaderRequest>(),
    )
    .await;
    let _: Result<tonic::Response<Streaming<LeaderResponse>>, Status> = ElectionClient::observe(
        any::<&mut ElectionClient<Channel>>(),
        any::<kelson_proto::v3electionpb::LeaderRequest>(),
    )
    .await;
    let _: Result<tonic::Response<ResignResponse>, Status> =
        ElectionClient::resign(any::<&mut ElectionClient<Channel>>(), any::<ResignRequest>()).await;
}

async fn v3electionpb_election_server() {
    async fn election<S: Election>() {
        let _: Result<tonic::Response<CampaignResponse>, Status> =
            <S as Election>::campaign(any::<&S>(), any::<tonic::Request<CampaignRequest>>()).await;
        let _: Result<tonic::Response<ProclaimResponse>, Status> =
            <S as Election>::proclaim(any::<&S>(), any::<tonic::Request<ProclaimRequest>>()).await;
        let _: Result<tonic::Response<LeaderResponse>, Status> = <S as Election>::leader(
            any::<&S>(),
            any::<tonic::Request<kelson_proto::v3electionpb::LeaderRequest>>(),
        )
        .await;
        any::<S::ObserveStream>();
        let _: Result<tonic::Response<S::ObserveStream>, Status> = <S as Election>::observe(
            any::<&S>(),
            any::<tonic::Request<kelson_proto::v3electionpb::LeaderRequest>>(),
        )
        .await;
        let _: Result<tonic::Response<ResignResponse>, Status> =
            <S as Election>::resign(any::<&S>(), any::<tonic::Request<ResignRequest>>()).await;
    }
    async fn election_server<T>() {
        let _: ElectionServer<T> = <ElectionServer<T>>::new(any::<T>());
        let _: ElectionServer<T> = <ElectionServer<T>>::from_arc(any::<Arc<T>>());
    }
    let _: &str = election_server::SERVICE_NAME;
}

async fn v3lockpb() {
    use kelson_proto::v3lockpb::lock_client as _;
    let _: &Bytes = &any::<LockRequest>().name;
    let _: &i64 = &any::<LockRequest>().lease;
    let _: &Option<ResponseHeader> = &any::<LockResponse>().header;
    let _: &Bytes = &any::<LockResponse>().key;
    let _: &Bytes = &any::<UnlockRequest>().key;
    let _: &Option<ResponseHeader> = &any::<UnlockResponse>().header;
}

async fn v3lockpb_lock_client() {
    let _: LockClient<Channel> = LockClient::new(any::<Channel>());
    let _: Result<tonic::Response<LockResponse>, Status> =
        LockClient::lock(any::<&mut LockClient<Channel>>(), any::<LockRequest>()).await;
    let _: Result<tonic::Response<UnlockResponse>, Status> =
        LockClient::unlock(any::<&mut LockClient<Channel>>(), any::<UnlockRequest>()).await;
}

async fn v3lockpb_lock_server() {
    async fn lock<S: Lock>() {
        let _: Result<tonic::Response<LockResponse>, Status> =
            <S as Lock>::lock(any::<&S>(), any::<tonic::Request<LockRequest>>()).await;
        let _: Result<tonic::Response<UnlockResponse>, Status> =
            <S as Lock>::unlock(any::<&S>(), any::<tonic::Request<UnlockRequest>>()).await;
    }
    async fn lock_server<T>() {
        let _: LockServer<T> = <LockServer<T>>::new(any::<T>());
        let _: LockServer<T> = <LockServer<T>>::from_arc(any::<Arc<T>>());
    }
    let _: &str = lock_server::SERVICE_NAME;
}
