import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.io.PrintStream;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Collection;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Properties;
import java.util.TreeSet;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Future;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.AlterConfigOp;
import org.apache.kafka.clients.admin.ConfigEntry;
import org.apache.kafka.clients.admin.NewPartitions;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.admin.OffsetSpec;
import org.apache.kafka.clients.admin.RecordsToDelete;
import org.apache.kafka.clients.consumer.ConsumerRebalanceListener;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.clients.producer.RecordMetadata;
import org.apache.kafka.common.KafkaException;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.header.Header;
import org.apache.kafka.common.header.internals.RecordHeader;

/** The Java client; what can be asked is in the docstring of the package chaos.foreign. */
public class Program {
    static final ObjectMapper JSON = new ObjectMapper();
    static final Duration POLL = Duration.ofMillis(500);

    final String bootstrap;
    final Admin admin;
    final Map<String, KafkaProducer<byte[], byte[]>> producers = new HashMap<>();
    final TreeSet<Integer> moved = new TreeSet<>();
    KafkaConsumer<byte[], byte[]> member;
    String joined;
    String transactionalId;

    Program(String bootstrap) {
        this.bootstrap = bootstrap;
        this.admin = Admin.create(settings());
    }

    /** For something that is not there; ends a request, and not the program. */
    static class Unsupported extends RuntimeException {}

    Properties settings(String... more) {
        Properties found = new Properties();
        found.put("bootstrap.servers", bootstrap);
        found.put("client.id", "java");
        for (String side : List.of("key", "value")) {
            found.put(side + ".serializer", "org.apache.kafka.common.serialization.ByteArraySerializer");
            found.put(side + ".deserializer", "org.apache.kafka.common.serialization.ByteArrayDeserializer");
        }
        String user = System.getenv("KAFKA_USER");
        if (user != null) {
            found.put("security.protocol", "SASL_PLAINTEXT");
            found.put("sasl.mechanism", "SCRAM-SHA-256");
            found.put("sasl.jaas.config", String.format(
                "org.apache.kafka.common.security.scram.ScramLoginModule required username=\"%s\" password=\"%s\";",
                user, System.getenv("KAFKA_PASSWORD")));
        }
        for (int i = 0; i < more.length; i += 2) found.put(more[i], more[i + 1]);
        return found;
    }

    Object answer(JsonNode asked) throws Exception {
        String topic = asked.path("topic").asText();
        return switch (asked.get("do").asText()) {
            case "send" -> send(producer(asked.path("compression").asText("none")), topic, asked.get("records"));
            case "read" -> read(topic, asked);
            case "join" -> join(topic, asked);
            case "poll" -> poll();
            case "commit" -> {
                member.commitSync(offsets(asked.get("offsets")));
                yield null;
            }
            case "leave" -> {
                member.close();
                yield null;
            }
            case "transact" -> transact(topic, asked);
            case "abort" -> {
                producers.get(transactionalId).abortTransaction();
                yield null;
            }
            default -> administer(topic, asked);
        };
    }

    // -- records -----------------------------------------------------------------------------------------------------

    KafkaProducer<byte[], byte[]> producer(String compression) {
        return producers.computeIfAbsent(
            compression, name -> new KafkaProducer<>(settings("compression.type", name, "linger.ms", "2")));
    }

    static List<Object> send(KafkaProducer<byte[], byte[]> producer, String topic, JsonNode records)
            throws InterruptedException {
        List<Future<RecordMetadata>> sent = new ArrayList<>();
        for (JsonNode record : records) {
            List<Header> headers = new ArrayList<>();
            for (JsonNode pair : record.get(4))
                headers.add(new RecordHeader(pair.get(0).asText(), bytes(pair.get(1))));
            sent.add(producer.send(new ProducerRecord<>(
                topic, record.get(0).asInt(), record.get(5).asLong(), bytes(record.get(2)), bytes(record.get(3)), headers)));
        }
        List<Object> outcomes = new ArrayList<>();
        for (Future<RecordMetadata> future : sent) {
            try {
                outcomes.add(future.get().offset());
            } catch (ExecutionException error) {
                outcomes.add(error.getCause().toString());
            }
        }
        return outcomes;
    }

    static byte[] bytes(JsonNode node) {
        return node.isNull() ? null : node.asText().getBytes(StandardCharsets.ISO_8859_1);
    }

    static String text(byte[] content) {
        return content == null ? null : new String(content, StandardCharsets.ISO_8859_1);
    }

    static List<Object> record(ConsumerRecord<byte[], byte[]> found) {
        List<Object> headers = new ArrayList<>();
        for (Header each : found.headers()) {
            List<Object> pair = new ArrayList<>(List.of(each.key()));
            pair.add(text(each.value()));
            headers.add(pair);
        }
        List<Object> fields = new ArrayList<>(List.of(found.partition(), found.offset()));
        fields.add(text(found.key()));
        fields.add(text(found.value()));
        fields.add(headers);
        fields.add(found.timestamp());
        return fields;
    }

    List<Object> read(String topic, JsonNode asked) {
        List<Object> found = new ArrayList<>();
        try (var consumer = new KafkaConsumer<byte[], byte[]>(settings(
                "auto.offset.reset", "earliest", "isolation.level", asked.get("isolation").asText()))) {
            consumer.assign(places(topic, asked.get("partitions")));
            int count = asked.get("count").asInt();
            while (found.size() < count) consumer.poll(POLL).forEach(each -> found.add(record(each)));
            return found.subList(0, count);
        }
    }

    static List<TopicPartition> places(String topic, JsonNode partitions) {
        List<TopicPartition> found = new ArrayList<>();
        for (JsonNode each : partitions) found.add(new TopicPartition(topic, each.asInt()));
        return found;
    }

    // -- groups and transactions -------------------------------------------------------------------------------------

    Object join(String topic, JsonNode asked) {
        String protocol = asked.path("protocol").asText("classic");
        Properties settings = settings(
            "group.id", asked.get("group").asText(), "group.protocol", protocol, "auto.offset.reset", "earliest",
            "enable.auto.commit", "false", "isolation.level", "read_committed");
        if (protocol.equals("classic")) {
            settings.put("session.timeout.ms", "10000");
            settings.put("heartbeat.interval.ms", "500");
        }
        member = new KafkaConsumer<>(settings);
        joined = topic;
        transactionalId = asked.path("id").asText();
        moved.clear();
        member.subscribe(List.of(topic), new ConsumerRebalanceListener() {
            @Override
            public void onPartitionsRevoked(Collection<TopicPartition> partitions) {
                partitions.forEach(each -> moved.add(each.partition()));
            }

            @Override
            public void onPartitionsAssigned(Collection<TopicPartition> partitions) {
                partitions.forEach(each -> moved.add(each.partition()));
            }
        });
        return null;
    }

    Object poll() {
        List<Object> records = new ArrayList<>();
        member.poll(POLL).forEach(each -> records.add(record(each)));
        List<Integer> told = List.copyOf(moved);
        moved.clear();
        List<Integer> assigned = member.assignment().stream().map(TopicPartition::partition).toList();
        return Map.of("records", records, "moved", told, "assigned", assigned);
    }

    Map<TopicPartition, OffsetAndMetadata> offsets(JsonNode pairs) {
        Map<TopicPartition, OffsetAndMetadata> found = new HashMap<>();
        for (JsonNode pair : pairs)
            found.put(new TopicPartition(joined, pair.get(0).asInt()), new OffsetAndMetadata(pair.get(1).asLong()));
        return found;
    }

    Object transact(String topic, JsonNode asked) throws Exception {
        KafkaProducer<byte[], byte[]> producer = producers.computeIfAbsent(transactionalId, id -> {
            var made = new KafkaProducer<byte[], byte[]>(settings("transactional.id", id, "linger.ms", "2"));
            made.initTransactions();
            return made;
        });
        producer.beginTransaction();
        List<Object> outcomes = send(producer, topic, asked.get("records"));
        if (!asked.get("offsets").isEmpty())
            producer.sendOffsetsToTransaction(offsets(asked.get("offsets")), member.groupMetadata());
        if (asked.get("commit").asBoolean()) producer.commitTransaction();
        else producer.abortTransaction();
        return outcomes;
    }

    // -- administration ----------------------------------------------------------------------------------------------

    Object administer(String topic, JsonNode asked) throws Exception {
        ConfigResource resource = new ConfigResource(ConfigResource.Type.TOPIC, topic);
        int partitions = asked.path("partitions").asInt();
        switch (asked.get("do").asText()) {
            case "create" ->
                admin.createTopics(List.of(new NewTopic(topic, Optional.of(partitions), Optional.empty()))).all().get();
            case "partitions" -> {
                return admin.describeTopics(List.of(topic)).allTopicNames().get().get(topic).partitions().size();
            }
            case "grow" -> admin.createPartitions(Map.of(topic, NewPartitions.increaseTo(partitions))).all().get();
            case "configure" -> {
                ConfigEntry entry = new ConfigEntry(asked.get("name").asText(), asked.get("value").asText());
                AlterConfigOp set = new AlterConfigOp(entry, AlterConfigOp.OpType.SET);
                admin.incrementalAlterConfigs(Map.of(resource, List.of(set))).all().get();
            }
            case "configured" -> {
                var settings = admin.describeConfigs(List.of(resource)).all().get().get(resource);
                return settings.get(asked.get("name").asText()).value();
            }
            case "truncate" -> {
                TopicPartition place = new TopicPartition(topic, asked.get("partition").asInt());
                admin.deleteRecords(Map.of(place, RecordsToDelete.beforeOffset(asked.get("offset").asLong()))).all().get();
            }
            case "ends" -> {
                List<Object> found = new ArrayList<>();
                for (TopicPartition place : places(topic, asked.get("partitions")))
                    found.add(List.of(end(place, OffsetSpec.earliest()), end(place, OffsetSpec.latest())));
                return found;
            }
            case "groups" -> {
                return admin.listGroups().all().get().stream().map(each -> each.groupId()).toList();
            }
            case "committed" -> {
                String group = asked.get("group").asText();
                var committed = admin.listConsumerGroupOffsets(group).partitionsToOffsetAndMetadata().get();
                List<Object> found = new ArrayList<>();
                for (TopicPartition place : places(topic, asked.get("partitions")))
                    found.add(committed.get(place) == null ? null : committed.get(place).offset());
                return found;
            }
            case "forget" -> admin.deleteConsumerGroups(List.of(asked.get("group").asText())).all().get();
            case "delete" -> admin.deleteTopics(List.of(topic)).all().get();
            default -> throw new Unsupported();
        }
        return null;
    }

    long end(TopicPartition place, OffsetSpec which) throws Exception {
        return admin.listOffsets(Map.of(place, which)).partitionResult(place).get().offset();
    }

    public static void main(String[] arguments) throws Exception {
        Program program = new Program(arguments[0]);
        BufferedReader lines = new BufferedReader(new InputStreamReader(System.in, "UTF-8"));
        PrintStream out = new PrintStream(System.out, true, "UTF-8");
        for (String line; (line = lines.readLine()) != null; ) {
            Map<String, Object> answer = new HashMap<>();
            try {
                answer.put("ok", program.answer(JSON.readTree(line)));
            } catch (Unsupported error) {
                answer.put("error", "unsupported");
            } catch (KafkaException error) {
                answer.put("error", error.toString());
            } catch (ExecutionException error) {
                answer.put("error", error.getCause().toString());
            }
            out.println(JSON.writeValueAsString(answer));
        }
        System.exit(0);
    }
}
