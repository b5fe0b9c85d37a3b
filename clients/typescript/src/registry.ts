/** Codecs that read and write the schema registry's framing. */

import type { Abortable } from "node:events";
import { type DescFile, type DescMessage, fromBinary, type MessageShape, toBinary } from "@bufbuild/protobuf";
import { FileDescriptorProtoSchema } from "@bufbuild/protobuf/wkt";
import { type Codec, json, protobuf } from "./codecs.js";
import { checkOptions, failure, LogClusterError } from "./errors.js";
import { positionsIn, PREFIX_BYTES, prefixOf, schemaId, splitPosition } from "./registry-framing.js";
import { registryError, RegistryHttp, type RegistryOptions } from "./registry-http.js";

/** Registries know these files, so they are not registered as references. */
const BUILT_IN = /^(google\/protobuf|google\/type|confluent)\//;
const MODES = ["register", "lookUp", "readOnly"] as const;

/** `signal` cancels the requests that make the codec. */
export interface SubjectOptions extends Abortable {
  /** Selects the subject `TOPIC-value`. */
  topic?: string | undefined;
  /** Replaces `topic`. */
  subject?: string | undefined;
  /** `"lookUp"` requires that the schema is registered already, and `"readOnly"` makes a codec that cannot write. */
  mode?: (typeof MODES)[number] | undefined;
}

type Target = { subject: string; mode: (typeof MODES)[number] } & Abortable;
type Reference = { name: string; subject: string; version: number };
type Schema = { schemaType?: string; schema: string; references?: Reference[] };
type Version = Schema & { id: number; version: number };
/** The messages of each known schema ID. */
type Writers = Map<number, Map<string, number[]>>;

/** Makes codecs, which never use the registry afterwards. It keeps no connection open. */
export class SchemaRegistry {
  readonly #http: RegistryHttp;

  /** @param urls One URL, or several separated by commas. */
  constructor(urls: string, options: RegistryOptions = {}) {
    this.#http = new RegistryHttp(urls, options);
  }

  /** The schema is the file of `type`. Each import is a reference, in a subject that is named after its path. */
  async protobuf<D extends DescMessage>(type: D, options: SubjectOptions): Promise<Codec<MessageShape<D>>> {
    const [plain, target] = [protobuf(type), targetOf(options)];
    const own = target.mode === "readOnly" ? undefined : await this.#identifyFile(type.file, target, new Map());
    const reader = checkingReader(type, await this.#writers(target));
    return own ? writing(reader, prefixOf(own.id, positionOf(type)), plain) : reader;
  }

  /**
   * Values are not validated against the schema.
   *
   * @param options `schema` is a JSON Schema, by default the subject's latest. `parse` is as for `json`.
   */
  async json<T = unknown>(
    options: SubjectOptions & { schema?: string | object | undefined; parse?: ((value: unknown) => T) | undefined },
  ): Promise<Codec<T>> {
    const { schema, parse, ...rest } = options;
    const target = targetOf(rest);
    if (target.mode === "readOnly") return jsonReader(parse);
    const text = typeof schema === "object" ? json().encode(schema)!.toString() : schema;
    const own = text
      ? await this.#identify({ schemaType: "JSON", schema: text }, target)
      : await this.#http.request<Version>(target.subject, "/versions/latest", undefined, target.signal);
    if (own.schemaType !== "JSON") {
      throw registryError("IncompatibleSchema", `subject ${target.subject}: the latest version is not a JSON Schema`);
    }
    return writing(jsonReader(parse), prefixOf(own.id), json<T>());
  }

  async #identify(schema: Schema, { subject, mode, signal }: Target): Promise<Version> {
    if (mode === "register") await this.#http.request(subject, "/versions", schema, signal);
    const found = await this.#http.request<Version | null>(subject, "", schema, signal);
    if (!found?.id) throw registryError("RegistryRefused", `subject ${subject}: the response has no schema ID`);
    return found;
  }

  async #identifyFile(file: DescFile, target: Target, known: Map<string, Reference>): Promise<Version> {
    const references = [];
    for (const imported of file.dependencies) {
      const { name } = imported.proto;
      if (BUILT_IN.test(name)) continue;
      if (!known.has(name)) {
        const { version } = await this.#identifyFile(imported, { ...target, subject: name }, known);
        known.set(name, { name, subject: name, version });
      }
      references.push(known.get(name)!);
    }
    const schema = Buffer.from(toBinary(FileDescriptorProtoSchema, file.proto)).toString("base64");
    return this.#identify({ schemaType: "PROTOBUF", schema, references }, target);
  }

  async #writers({ subject, signal }: Target): Promise<Writers> {
    const get = <T>(path: string) =>
      this.#http.request<T>(subject, path, undefined, signal).catch((error: unknown) => {
        // A reader may start before the first writer, and a version may be deleted meanwhile.
        if (!(error instanceof LogClusterError && error.name === "SchemaNotFound")) throw error;
      });
    const writers: Writers = new Map();
    for (const number of (await get<number[]>("/versions?deleted=true")) ?? []) {
      const version = await get<Version>(`/versions/${number}?deleted=true&format=serialized`);
      if (!version) continue;
      const descriptor = Buffer.from(version.schemaType === "PROTOBUF" ? version.schema : "", "base64");
      writers.set(version.id, positionsIn(fromBinary(FileDescriptorProtoSchema, descriptor)));
    }
    return writers;
  }
}

/** Reads framed Protobuf without a registry. The message must have the same position in the writer's file. */
export function protobufReader<D extends DescMessage>(type: D): Codec<MessageShape<D>> {
  return checkingReader(type, new Map());
}

/** Reads framed JSON without a registry. `parse` is as for `json`. */
export function jsonReader<T = unknown>(parse?: (value: unknown) => T): Codec<T> {
  const plain = json(parse);
  return {
    encode: refuseToWrite,
    decode(data) {
      schemaId(data);
      if (data[PREFIX_BYTES] === 0) throw new Error("the value has a schema ID, but is not JSON");
      return plain.decode(data.subarray(PREFIX_BYTES));
    },
  };
}

/** Protobuf would parse most other messages without an error, so the position must select this one. */
function checkingReader<D extends DescMessage>(type: D, writers: Writers): Codec<MessageShape<D>> {
  const plain = protobuf(type);
  const [name, own] = [localName(type), positionOf(type)];
  return {
    encode: refuseToWrite,
    decode(data) {
      const id = schemaId(data);
      const { position, payload } = splitPosition(data);
      const writer = writers.get(id);
      if (position.join() === (writer ? writer.get(name) : own)?.join()) return plain.decode(payload);
      const advice = writer ? "" : "; if the message has moved in its file, make the codec again, with the registry";
      throw new Error(`the value is message [${position.join(" ")}] of schema ${id}, not ${type.typeName}${advice}`);
    },
  };
}

const localName = (type: DescMessage): string => (type.parent ? `${localName(type.parent)}.${type.name}` : type.name);
const positionOf = (type: DescMessage) => positionsIn(type.file.proto).get(localName(type))!;

function writing<T>(reader: Codec<T>, prefix: Buffer, plain: Codec<T>): Codec<T> {
  return { ...reader, encode: (value) => Buffer.concat([prefix, plain.encode(value)!]) };
}

function refuseToWrite(): never {
  throw new Error("this codec only reads; to write, make one that registers or looks up its schema");
}

function targetOf(options: SubjectOptions): Target {
  if (typeof options !== "object") throw failure("InvalidConfig", 'expected options such as { topic: "orders" }');
  checkOptions(options, ["topic", "subject", "mode", "signal"]);
  const { topic, subject = topic && `${topic}-value`, mode = "register", signal } = options;
  if (!subject) throw failure("InvalidConfig", "`topic` or `subject` is required");
  if (!MODES.includes(mode)) throw failure("InvalidConfig", `mode must be one of ${MODES.join(", ")}`);
  return { subject, mode, signal };
}
