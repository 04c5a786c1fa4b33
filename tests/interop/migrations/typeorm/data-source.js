// The TypeORM project that `reeve rollout exec` is tested with. MIGRATIONS is how many of them its release has.
const { DataSource, Table, TableColumn } = require("typeorm");

class Initial1700000000000 {
  async up(runner) {
    const columns = [
      { name: "id", type: "int", isPrimary: true, isGenerated: true, generationStrategy: "increment" },
      { name: "amount", type: "int" },
      { name: "state", type: "enum", enum: ["open", "paid"], default: "'open'" },
    ];
    await runner.createTable(new Table({ name: "sale", columns }));
  }
}

class Cents1700000000001 {
  async up(runner) {
    await runner.addColumn("sale", new TableColumn({ name: "note", type: "text", isNullable: true }));
    for (const { id, amount } of await runner.query("SELECT id, amount FROM sale")) {
      await runner.query("UPDATE sale SET amount = $1 WHERE id = $2", [amount * 100, id]);
    }
  }
}

exports.source = new DataSource({
  type: "postgres",
  url: process.env.DATABASE_URL,
  migrations: [Initial1700000000000, Cents1700000000001].slice(0, Number(process.env.MIGRATIONS)),
});
