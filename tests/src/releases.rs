//! Tests that run once for each earlier release.

/// Declares the tests `first::NAME`, `second::NAME` and `last::NAME` for each `async fn NAME(release: Released) -> Result<()>`.
///
/// A prefix such as `below level 3:` selects releases by their fleet level.
#[macro_export]
macro_rules! for_each_release {
    ($($name:ident),+) => {
        $crate::for_each_release!(below level 3: $($name),+);
        $crate::for_each_release!(from level 3: $($name),+);
    };
    (below level 3: $($name:ident),+) => {
        $crate::for_each_release!(@one first, FIRST, $($name),+);
        $crate::for_each_release!(@one second, SECOND, $($name),+);
    };
    (from level 2: $($name:ident),+) => {
        $crate::for_each_release!(@one second, SECOND, $($name),+);
        $crate::for_each_release!(from level 3: $($name),+);
    };
    (from level 3: $($name:ident),+) => {
        $crate::for_each_release!(@one last, LAST, $($name),+);
    };
    (@one $module:ident, $release:ident, $($name:ident),+) => {
        mod $module {
            $(
                #[tokio::test(flavor = "multi_thread")]
                async fn $name() -> anyhow::Result<()> {
                    super::$name(demo::programs::Released::$release).await
                }
            )+
        }
    };
}
