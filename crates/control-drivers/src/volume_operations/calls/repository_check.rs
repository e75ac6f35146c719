//! Checks the backup repository from the leader.

use super::{Attempt, Outcome};
use features::volume_operations::advance::PhaseResult;
use features::volume_operations::repository_check::unrepaired_damage;

impl Attempt<'_> {
    /// Checks the repository, and reads one of `parts` parts of its data.
    pub(super) async fn check_repository(&self, part: u8, parts: u8, result: &mut PhaseResult) -> Outcome {
        let repository = self.repository()?;
        result.verified_after = unrepaired_damage(self.snapshot).map(|damage| damage.number);
        self.executor.check_repository(&repository, part, parts).await?;
        result.repository = repository.location;
        Ok(())
    }
}
