"""Sends any Kafka request, however odd. Messages are dictionaries, laid out by the schemas in Kafka's jar."""

import functools
import io
import json
import re
import socket
import struct
import zipfile
from collections.abc import Iterator

import brokers

FORMATS = {"bool": "?", "int8": "b", "int16": "h", "uint16": "H", "int32": "i", "int64": "q", "float64": "d"}


class Connection:
    def __init__(self, address: str):
        host, port = address.rsplit(":", 1)
        self.socket = socket.create_connection((host, int(port)), timeout=150)
        self.replies = self.socket.makefile("rb")

    def call(self, api: str, version: int, body: dict) -> dict:
        """Absent fields get their defaults. Bytes and UUIDs are hexadecimal. Tagged fields are skipped."""
        request = schema(f"{api}Request")
        codec = Codec(version, includes(request["flexibleVersions"], version))
        # The correlation id is 0, and the client id is empty.
        header = struct.pack(">hhih", request["apiKey"], version, 0, 0) + codec.no_tags
        frame = header + codec.write_struct(request, body)
        self.socket.sendall(struct.pack(">i", len(frame)) + frame)
        reply = io.BytesIO(self.replies.read(int.from_bytes(self.replies.read(4), "big")))
        if not reply.read(4):
            raise ConnectionResetError(f"the broker closed the connection after {api}")
        codec.skip_tags(reply)
        return codec.read_struct(schema(f"{api}Response"), reply)

    def close(self) -> None:
        self.replies.close()
        self.socket.close()


@functools.cache
def schema(name: str) -> dict:
    with zipfile.ZipFile(brokers.kafka_jars() / f"kafka-clients-{brokers.KAFKA_VERSION}.jar") as jar:
        return json.loads(re.sub(r"(?m)^\s*//.*", "", jar.read(f"common/message/{name}.json").decode()))


@functools.cache
def includes(versions: str, version: int) -> bool:
    """`versions` has one of the forms `none`, `1`, `1-3` and `1+`."""
    ends = [int(end) for end in re.findall(r"\d+", versions)]
    return bool(ends) and ends[0] <= version and (versions.endswith("+") or version <= ends[-1])


class Codec:
    def __init__(self, version: int, is_flexible: bool):
        self.version = version
        self.is_flexible = is_flexible
        self.no_tags = b"\0" if is_flexible else b""

    def fields(self, parent: dict) -> Iterator[dict]:
        for field in parent["fields"]:
            if "tag" not in field and includes(field["versions"], self.version):
                yield field

    def write_struct(self, parent: dict, values: dict) -> bytes:
        if unknown := values.keys() - {field["name"] for field in parent["fields"]}:
            raise KeyError(f"{parent['name']} has no fields {unknown}")
        written = b""
        for field in self.fields(parent):
            written += self.write(field, field["type"], values.get(field["name"], default(field)))
        return written + self.no_tags

    def write(self, field: dict, kind: str, value) -> bytes:
        if kind in FORMATS:
            return struct.pack(">" + FORMATS[kind], value)
        if kind == "uuid":
            return bytes.fromhex(value).rjust(16, b"\0")
        if value is None:
            return self.write_length(kind, -1)
        if kind.startswith("[]"):
            items = [self.write(field, kind[2:], item) for item in value]
            return self.write_length(kind, len(items)) + b"".join(items)
        if kind in ("string", "bytes", "records"):
            data = value.encode() if kind == "string" else bytes.fromhex(value)
            return self.write_length(kind, len(data)) + data
        return self.write_struct(field, value)

    def write_length(self, kind: str, length: int) -> bytes:
        if self.is_flexible:
            return write_varint(length + 1)
        return length.to_bytes(2 if kind == "string" else 4, "big", signed=True)

    def read_struct(self, parent: dict, data: io.BytesIO) -> dict:
        values = {field["name"]: self.read(field, field["type"], data) for field in self.fields(parent)}
        self.skip_tags(data)
        return values

    def read(self, field: dict, kind: str, data: io.BytesIO):
        if kind in FORMATS:
            layout = ">" + FORMATS[kind]
            return struct.unpack(layout, data.read(struct.calcsize(layout)))[0]
        if kind == "uuid":
            return data.read(16).hex()
        if kind[0].isupper():
            return self.read_struct(field, data)
        length = self.read_length(kind, data)
        if length < 0:
            return None
        if kind.startswith("[]"):
            return [self.read(field, kind[2:], data) for _ in range(length)]
        return data.read(length).decode() if kind == "string" else data.read(length).hex()

    def read_length(self, kind: str, data: io.BytesIO) -> int:
        if self.is_flexible:
            return read_varint(data) - 1
        return int.from_bytes(data.read(2 if kind == "string" else 4), "big", signed=True)

    def skip_tags(self, data: io.BytesIO) -> None:
        for _ in range(read_varint(data) if self.is_flexible else 0):
            read_varint(data)
            data.read(read_varint(data))


def default(field: dict):
    if field["type"] in FORMATS:
        text = str(field.get("default", 0)).lower()
        return int(text, 16) if text.startswith("0x") else json.loads(text)
    return None if field.get("default") == "null" else ""


def write_varint(number: int) -> bytes:
    return bytes([number]) if number < 128 else bytes([number % 128 + 128]) + write_varint(number // 128)


def read_varint(data: io.BytesIO) -> int:
    byte = data.read(1)[0]
    return byte if byte < 128 else byte - 128 + 128 * read_varint(data)
