<?php
// A minimal Laravel application on Debian's packages. The test adds console.php.

require '/usr/share/php/Illuminate/autoload.php';

use Illuminate\Console\Scheduling\Schedule;
use Illuminate\Contracts;
use Illuminate\Foundation;

class Kernel extends Foundation\Console\Kernel
{
    protected $bootstrappers = [Foundation\Bootstrap\BootProviders::class];

    protected function commands()
    {
        require __DIR__ . '/console.php';
    }

    protected function schedule(Schedule $schedule)
    {
        $record = fn ($name) => "(sleep 2; echo $name >> \$TEST_DIR/starts)";
        $schedule->exec($record('daily'))->dailyAt(gmdate('H:i', (int) getenv('DAILY_AT')));
        $schedule->exec($record('background'))->everyMinute()->runInBackground();
    }
}

$app = new Foundation\Application(__DIR__);
$app->instance('env', 'production');
$app->instance('config', new Illuminate\Config\Repository([
    'app' => ['timezone' => 'UTC'],
    'cache' => [
        'default' => 'shared',
        'stores' => ['shared' => ['driver' => 'file', 'path' => getenv('TEST_DIR') . '/cache']],
    ],
]));
$app->useStoragePath(getenv('TEST_DIR'));
$app->register(Illuminate\Filesystem\FilesystemServiceProvider::class);
$app->register(Illuminate\Cache\CacheServiceProvider::class);
$app->singleton(Contracts\Console\Kernel::class, Kernel::class);
$app->singleton(Contracts\Debug\ExceptionHandler::class, Foundation\Exceptions\Handler::class);
Illuminate\Support\Facades\Facade::setFacadeApplication($app);
class_alias(Illuminate\Support\Facades\Artisan::class, 'Artisan');

exit($app->make(Contracts\Console\Kernel::class)->handle(
    new Symfony\Component\Console\Input\ArgvInput(),
    new Symfony\Component\Console\Output\ConsoleOutput(),
));
