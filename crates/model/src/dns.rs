//! Name resolution rules for containers, shared by the DNS server and the `network why` command.

/// The kinds of names on a network, in order of precedence.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NameKind {
    /// The name or an alias of a service.
    Service,
    /// A service name or alias with the `tasks.` prefix.
    Tasks,
    /// The name, an alias or the host name of a container.
    Container,
}

/// The names on one network.
pub trait NameTable {
    /// A service or container that has a name.
    type Target;

    /// The network's name, which a client may use as a suffix, as in `web.NETWORK`.
    fn network_name(&self) -> &str;

    /// Returns the targets called `name`, each with its stack. `name` is lowercase and has no `tasks.` prefix.
    fn lookup(&self, kind: NameKind, name: &str) -> Vec<(Option<&str>, Self::Target)>;
}

/// The result of [`resolve_name`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Resolution<T> {
    /// The index of the matching network in the `networks` argument.
    pub network: usize,
    /// The kind of name that matched.
    pub kind: NameKind,
    /// The targets that share the name. Never empty.
    pub targets: Vec<T>,
}

/// The stack of the container that looks up a name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct NameScope<'a> {
    /// The stack of the container's service.
    pub stack: Option<&'a str>,
    /// The [`crate::StackCopy::source`] of that stack, if it is a copy.
    pub copy_of: Option<&'a str>,
    /// Whether only names in that stack resolve.
    pub is_confined: bool,
}

impl NameScope<'_> {
    /// Returns the forms that a name may have in a copy. On a network that it shares, a copy has only names that start
    /// with its own, so that no other stack finds it by accident.
    fn names_in_copy(&self, name: &str) -> Vec<String> {
        let Some((stack, source)) = self.stack.zip(self.copy_of) else { return Vec::new() };
        let rest = name.strip_prefix(&source.to_ascii_lowercase()).filter(|_| !source.is_empty()).unwrap_or_default();
        let of_container = rest.starts_with('-').then(|| format!("{stack}{rest}"));
        [format!("{stack}_{}", rest.strip_prefix('_').unwrap_or(name))].into_iter().chain(of_container).collect()
    }

    fn is_own(&self, stack: Option<&str>) -> bool {
        self.stack.is_none() || stack == self.stack
    }

    fn hides(&self, stack: Option<&str>) -> bool {
        !self.is_own(stack) && (self.is_confined || stack.is_some() && stack == self.copy_of)
    }
}

/// Resolves a lowercase name for a client container. `networks` lists the client's networks in the order in which its
/// spec names them.
///
/// The first match in the client's own stack wins, even if an earlier network has a match outside that stack. If the
/// client's stack has no match, the first network that has the name wins. In a copy, `db` and `SOURCE_db` also match
/// the copy's `STACK_db`, `SOURCE-db-1` matches its `STACK-db-1`, and no name matches the source.
pub fn resolve_name<N: NameTable>(name: &str, scope: NameScope<'_>, networks: &[N]) -> Option<Resolution<N::Target>> {
    let is_own = |other: Option<&str>| scope.is_own(other);
    let mut foreign = None;
    for (network, table) in networks.iter().enumerate() {
        for (kind, key) in lookup_keys(name, table.network_name()) {
            let mut found = table.lookup(kind, key);
            found.retain(|(other, _)| !scope.hides(*other));
            for in_copy in scope.names_in_copy(key) {
                if !found.iter().any(|(other, _)| is_own(*other)) {
                    found.extend(table.lookup(kind, &in_copy).into_iter().filter(|(other, _)| is_own(*other)));
                }
            }
            let has_own = found.iter().any(|(other, _)| is_own(*other));
            if has_own {
                found.retain(|(other, _)| is_own(*other));
            } else if found.is_empty() || foreign.is_some() {
                continue;
            }
            let resolution =
                Resolution { network, kind, targets: found.into_iter().map(|(_, target)| target).collect() };
            if has_own {
                return Some(resolution);
            }
            foreign = Some(resolution);
        }
    }
    foreign
}

/// Returns the lookups to try for a name on a network, in order of precedence.
fn lookup_keys<'a>(name: &'a str, network: &str) -> impl Iterator<Item = (NameKind, &'a str)> + use<'a> {
    let unqualified = name.rsplit_once('.').filter(|(_, suffix)| suffix.eq_ignore_ascii_case(network));
    std::iter::once(name).chain(unqualified.map(|(name, _)| name)).flat_map(|name| {
        let tasks = name.strip_prefix("tasks.").map(|service| (NameKind::Tasks, service));
        [Some((NameKind::Service, name)), tasks, Some((NameKind::Container, name))].into_iter().flatten()
    })
}
