import { connect, json, output } from "@logcluster/grpc";

await using client = await connect(process.argv[2]);
process.once("SIGINT", () => client.close());

const orders = await client.subscribe("orders", json<{ id: number }>(), { group: "invoicing" });
for await (const inputs of orders.batches()) {
  const outputs = inputs.map(({ key, value }) => output("invoices", json(), { order: value.id }, { key }));
  await orders.transact(outputs);
}
