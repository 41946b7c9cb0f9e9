//! Tests that run once for each earlier release.

/// Declares the tests `first::NAME` and `last::NAME` for each `async fn NAME(release: Released) -> Result<()>`.
#[macro_export]
macro_rules! for_each_release {
    ($($name:ident),+) => {
        $crate::for_each_release!(@one first, FIRST, $($name),+);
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
