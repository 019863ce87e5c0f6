//! Tasks that outlive their request.

use tokio::runtime::Handle;

/// Spawns `task` if there is a runtime, as there may not be in a destructor.
pub(super) fn try_spawn(task: impl Future<Output = ()> + Send + 'static) {
    if let Ok(runtime) = Handle::try_current() {
        runtime.spawn(task);
    }
}
