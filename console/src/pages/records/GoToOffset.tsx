import { Button, Group, Modal, TextInput } from "@mantine/core";
import { useState } from "react";
import { useNavigate } from "react-router";
import { useReturnFocus } from "@/lib/focus";
import { offsetPath } from "@/lib/url";
import { parsePlace } from "./place";

export function GoToOffset({ topic, onClose }: { topic: string; onClose: () => void }) {
  const [text, setText] = useState("");
  const navigate = useNavigate();
  const place = parsePlace(text);
  useReturnFocus();
  return (
    <Modal opened title="Go to an offset" onClose={onClose} size={520} padding="lg">
      <form
        onSubmit={(event) => {
          event.preventDefault();
          if (!place) return;
          onClose();
          void navigate(offsetPath(topic, place.partition, place.offset));
        }}
      >
        <TextInput
          label="Partition and offset"
          description={
            place
              ? `Partition ${place.partition}, offset ${place.offset}`
              : "Type 3:1842, or paste the line from your application’s log."
          }
          value={text}
          onChange={({ target }) => setText(target.value)}
          data-autofocus
        />
        <Group justify="end" mt="lg">
          <Button type="submit" disabled={!place}>
            Open record
          </Button>
        </Group>
      </form>
    </Modal>
  );
}
