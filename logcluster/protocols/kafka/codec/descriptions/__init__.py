"""The fields of Kafka's messages, in the JSON format of Apache Kafka's protocol definitions; see `codec.structures`.

Names, types, versions and defaults are those of the protocol. Most were extracted from Apache Kafka's definitions as
kafka-python 3.0 loads them (both under Apache-2.0). Its type `bitfield` is an int32 that is read as a set of bits.
"""
