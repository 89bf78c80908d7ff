// Compiles the library. npm runs this when it installs from git or from this folder, where the compiler may be missing.
import { execSync } from 'node:child_process';
import { existsSync } from 'node:fs';

// Older versions of npm run `prepare` in spite of --ignore-scripts.
if (process.env.npm_lifecycle_event === 'prepare' && process.env.npm_config_ignore_scripts === 'true') process.exit();

const folder = new URL('.', import.meta.url);
// The output of `npm pack --json` must stay JSON.
const run = (command) => execSync(command, { cwd: folder, stdio: ['ignore', process.stderr, process.stderr] });

if (!existsSync(new URL('node_modules/typescript', folder))) {
  // The flags undo those that the user's own npm passes on.
  run(
    'npm ci --prefix . --no-global --no-dry-run --include=dev --include=optional --ignore-scripts --no-audit --no-fund',
  );
}
run('node node_modules/typescript/bin/tsc');
