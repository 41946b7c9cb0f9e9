//! Macros that run a test once for each earlier release of Deployinator.

/// Declares the tests `first::NAME` to `last::NAME` for each `async fn NAME(release: Released) ->
/// Result<()>` that starts the release's programs. `cargo test` ignores them.
///
/// A prefix such as `below level 3:` selects releases by their fleet level.
#[macro_export]
macro_rules! for_each_release {
    ($($tests:tt)+) => {
        $crate::release_modules!(
            [ignore = "needs an older release"] [ignore = "needs the last release"] $($tests)+
        );
    };
}

/// Like [`for_each_release`], for tests that need only a release's recorded data. `cargo test` runs
/// those of the last release, and `cargo verify` all.
#[macro_export]
macro_rules! for_each_recording {
    ($($tests:tt)+) => {
        $crate::release_modules!([ignore = "slow"] [] $($tests)+);
    };
}

/// Generates one test module per release. The first argument is the attribute for the tests of
/// older releases, and the second is the attribute for the tests of the last release.
#[doc(hidden)]
#[macro_export]
macro_rules! release_modules {
    (@test [$($attribute:meta)?] $release:ident $name:ident) => {
        #[tokio::test(flavor = "multi_thread")]
        $(#[$attribute])?
        async fn $name() -> anyhow::Result<()> {
            super::$name(demo::programs::Released::$release).await
        }
    };
    (@module $attribute:tt $module:ident $release:ident $($name:ident),+) => {
        mod $module {
            $($crate::release_modules!(@test $attribute $release $name);)+
        }
    };
    ($older:tt $last:tt $($name:ident),+) => {
        $crate::release_modules!(@module $older first FIRST $($name),+);
        $crate::release_modules!($older $last from level 2: $($name),+);
    };
    ($older:tt $last:tt below level 3: $($name:ident),+) => {
        $crate::release_modules!(@module $older first FIRST $($name),+);
        $crate::release_modules!(@module $older second SECOND $($name),+);
    };
    ($older:tt $last:tt from level 2: $($name:ident),+) => {
        $crate::release_modules!(@module $older second SECOND $($name),+);
        $crate::release_modules!($older $last from level 3: $($name),+);
    };
    ($older:tt $last:tt from level 3: $($name:ident),+) => {
        $crate::release_modules!(@module $older third THIRD $($name),+);
        $crate::release_modules!($older $last from level 4: $($name),+);
    };
    ($older:tt $last:tt from level 4: $($name:ident),+) => {
        $crate::release_modules!(@module $older fourth FOURTH $($name),+);
        $crate::release_modules!($older $last from level 5: $($name),+);
    };
    ($older:tt $last:tt from level 5: $($name:ident),+) => {
        $crate::release_modules!(@module $older fifth FIFTH $($name),+);
        $crate::release_modules!($older $last from level 6: $($name),+);
    };
    ($older:tt $last:tt from level 6: $($name:ident),+) => {
        $crate::release_modules!(@module $older sixth SIXTH $($name),+);
        $crate::release_modules!($older $last from level 7: $($name),+);
    };
    ($older:tt $last:tt from level 7: $($name:ident),+) => {
        $crate::release_modules!(@module $last last LAST $($name),+);
    };
}
