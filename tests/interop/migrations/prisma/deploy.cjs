// Runs Prisma's own migration engine, as `prisma migrate deploy` does.
//   node deploy.cjs FOLDER COUNT URL...    applies the folder's first COUNT migrations to each database
// This is the engine's WebAssembly build, because the CLI would download a native one from outside npm.
const fs = require('node:fs');
const path = require('node:path');
const { pathToFileURL } = require('node:url');
const { PrismaPg } = require('@prisma/adapter-pg');
const { bindMigrationAwareSqlAdapterFactory } = require('@prisma/driver-adapter-utils');

async function loadEngine() {
  const file = require.resolve('@prisma/schema-engine-wasm/schema_engine_bg');
  const bindings = await import(pathToFileURL(file));
  const code = fs.readFileSync(file.replace(/\.js$/, '.wasm'));
  const { instance } = await WebAssembly.instantiate(code, { './schema_engine_bg.js': bindings });
  bindings.__wbg_set_wasm(instance.exports);
  instance.exports.__wbindgen_start();
  return bindings.SchemaEngine;
}

async function main([baseDir, count, ...urls]) {
  const SchemaEngine = await loadEngine();
  const names = fs.readdirSync(baseDir).filter((name) => /^\d/.test(name));
  const migrationDirectories = names.sort().slice(0, Number(count)).map((name) => {
    const value = fs.readFileSync(path.join(baseDir, name, 'migration.sql'), 'utf8');
    return { path: name, migrationFile: { path: 'migration.sql', content: { tag: 'ok', value } } };
  });
  const lockfile = { path: 'migration_lock.toml', content: null };
  for (const connectionString of urls) {
    const adapter = bindMigrationAwareSqlAdapterFactory(new PrismaPg({ connectionString }));
    const engine = await SchemaEngine.new({ datamodels: undefined }, () => {}, adapter);
    const { appliedMigrationNames } = await engine.applyMigrations({
      migrationsList: { baseDir, lockfile, shadowDbInitScript: '', migrationDirectories },
      filters: { externalTables: [], externalEnums: [] },
    });
    console.log(`applied [${appliedMigrationNames}]`);
  }
}

// Exit at once, because the engine keeps its connections open.
main(process.argv.slice(2)).then(
  () => process.exit(0),
  (error) => {
    console.error(error);
    process.exit(1);
  },
);
