import { connect, json } from "@logcluster/grpc";

await using client = await connect(process.argv[2]);
process.once("SIGINT", () => client.close());

await client.work("orders", json<{ id: number }>(), { group: "shipping", concurrency: 8 }, async (job) => {
  if (job.value.id < 0) return job.reject("no such order");
  console.log(`shipped order ${job.value.id}`);
});
