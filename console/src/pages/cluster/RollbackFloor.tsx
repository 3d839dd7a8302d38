import type { Schema } from "@/api/client";
import { Facts } from "@/components";

export function RollbackFloor({ before, after }: Schema<"FloorChange">) {
  return (
    <Facts
      items={[
        ["Rollback floor now", before],
        ["Rollback floor afterwards", after],
      ]}
    />
  );
}
