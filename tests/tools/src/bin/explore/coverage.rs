//! Records which pairs of features have met. Two features meet if both take effect on the same stack or its copies in
//! one scenario. Settings, faults and other steps on nodes affect every stack.

use crate::features::{Feature, Features, Scope};
use std::collections::BTreeSet;

#[derive(Default)]
pub(crate) struct Coverage(BTreeSet<(Feature, Feature)>);

// === impl Coverage ===

impl Coverage {
    pub(crate) fn record(&mut self, met: &Features) {
        self.0.extend(met.iter().flat_map(|first| met.iter().map(|second| (*first, *second))));
    }

    /// Returns a summary, and a line for each feature with the later ones that it has not met.
    pub(crate) fn report(&self, is_embedded: bool) -> (String, String) {
        let features = || Feature::ALL.iter().copied().filter(|feature| !(is_embedded && feature.needs_real_engine()));
        let (mut possible, mut missing, mut lines) = (0, 0, String::new());
        for first in features() {
            // The services of a stack differ, so only the features of the stack itself can exclude each other.
            let can_meet = |second: &Feature| *second > first && (first.scope() != Scope::Stack || first.fits(*second));
            let never: Vec<_> =
                features().filter(can_meet).filter(|second| !self.0.contains(&(first, *second))).collect();
            possible += features().filter(can_meet).count();
            missing += never.len();
            if !never.is_empty() {
                lines.push_str(&format!("{first:?}: {never:?}\n"));
            }
        }
        let met = possible - missing;
        (format!("{met} of {possible} feature pairs met ({}%)", 100 * met / possible), lines)
    }
}
