//! [`Shape`] and [`Workload`]: the sizes and the kinds of the generated requests.

use kelson_storage::testing::Random;

/// A size that is varied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Dimension {
    KeyBytes,
    ValueBytes,
    /// The operations of a transaction, or the keys of a lease.
    Width,
    /// The transactions that are nested in each other, and share the operations.
    Depth,
    /// The keys in the range that reads select.
    RangeKeys,
    /// The limit of the reads that have one.
    Limit,
    /// The user's roles that are about other keys.
    Roles,
    /// The intervals of each of those roles.
    Intervals,
    /// The watchers of the keys that the request changes.
    Listeners,
    /// The watchers of other keys.
    Watchers,
    /// The leases that the request does not name.
    Leases,
}

use Dimension::*;

impl Dimension {
    pub const ALL: [Self; 11] =
        [KeyBytes, ValueBytes, Width, Depth, RangeKeys, Limit, Roles, Intervals, Listeners, Watchers, Leases];

    fn small(self) -> usize {
        match self {
            KeyBytes | ValueBytes => 150,
            Width | Watchers | Leases => 40,
            Roles => 12,
            RangeKeys => 4,
            Depth | Limit => 2,
            Intervals | Listeners => 1,
        }
    }
}

/// The dimensions that have ten times their small size, in their order.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Shape(pub Vec<Dimension>);

impl Shape {
    pub fn size(&self, dimension: Dimension) -> usize {
        dimension.small() * if self.0.contains(&dimension) { 10 } else { 1 }
    }

    pub fn without(&self, dimension: Dimension) -> Self {
        Self(self.0.iter().copied().filter(|other| *other != dimension).collect())
    }

    /// Returns the smallest shape, and those with one large dimension.
    pub fn singles() -> Vec<Self> {
        let singles = Dimension::ALL.map(|dimension| Self(vec![dimension]));
        [Self::default()].into_iter().chain(singles).collect()
    }

    /// Returns the shapes with two large dimensions.
    pub fn pairs() -> Vec<Self> {
        let later = |one| Dimension::ALL.into_iter().filter(move |other| one < *other);
        let pairs_of = |one| later(one).map(move |other| Self(vec![one, other]));
        Dimension::ALL.into_iter().flat_map(pairs_of).collect()
    }
}

/// How a read of the range reduces or orders its result.
#[derive(Clone, Copy, Debug)]
pub enum Selection {
    All,
    Limited,
    /// A filter that no key passes.
    Filtered,
    KeysOnly,
    CountOnly,
    /// The newest keys, up to the limit.
    Newest,
    /// At the revision before the request.
    Past,
}

/// A kind of operation. Each operation has a key of its own, and all reads of a range share one range.
#[derive(Clone, Copy, Debug)]
pub enum Operation {
    Get,
    Range(Selection),
    Create,
    Put {
        prev_kv: bool,
        ignore_lease: bool,
    },
    Delete {
        prev_kv: bool,
        as_range: bool,
    },
    /// A nested transaction that compares a key, and then puts it.
    GuardedPut,
}

impl Operation {
    fn random(random: &mut Random) -> Self {
        use Selection::*;
        let selections = [All, Limited, Filtered, KeysOnly, CountOnly, Newest, Past];
        let (prev_kv, option) = (random.chance(1, 2), random.chance(1, 2));
        match random.below(10) {
            0 => Self::Get,
            1..4 => Self::Range(selections[random.place(selections.len())]),
            4 => Self::Create,
            5..7 => Self::Put { prev_kv, ignore_lease: option },
            7..9 => Self::Delete { prev_kv, as_range: option },
            _ => Self::GuardedPut,
        }
    }
}

/// A kind of request.
#[derive(Clone, Debug)]
pub enum Workload {
    /// A transaction whose operations are of these kinds, in turn.
    Txn(Vec<Operation>),
    /// One operation, through its own RPC.
    Single(Operation),
    /// The time to live of a lease, with its keys.
    LeaseKeys,
    LeaseRevoke,
    /// A change that takes no permission away.
    RoleAdd,
    /// A change after which the watchers' permissions must be checked.
    RoleDelete,
}

impl Workload {
    pub fn random_txn(random: &mut Random) -> Self {
        Self::Txn((0..2 + random.below(4)).map(|_| Operation::random(random)).collect())
    }

    pub fn random_single(random: &mut Random) -> Self {
        Self::Single(Operation::random(random))
    }

    /// Whether the request may cost more if `dimension` grows.
    pub fn touches(&self, dimension: Dimension) -> bool {
        let operations = match self {
            Self::Txn(operations) => operations.as_slice(),
            Self::Single(operation) => std::slice::from_ref(operation),
            Self::LeaseKeys => return matches!(dimension, KeyBytes | Width),
            Self::LeaseRevoke => return matches!(dimension, KeyBytes | Width | Listeners),
            Self::RoleAdd => return false,
            Self::RoleDelete => return matches!(dimension, Roles | Intervals | Listeners | Watchers),
        };
        let is_range = |operation: &Operation| matches!(operation, Operation::Range(_));
        let is_read = |operation: &Operation| matches!(operation, Operation::Get | Operation::Range(_));
        match dimension {
            KeyBytes | ValueBytes => true,
            Width | Depth => matches!(self, Self::Txn(_)),
            RangeKeys | Limit => operations.iter().any(is_range),
            Listeners => !operations.iter().all(is_read),
            Roles | Intervals | Watchers | Leases => false,
        }
    }
}
