import type { Schema } from "@/api/client";
import { Notice, Stat, Stats } from "@/components";
import { formatCount, formatDuration, plural, sentence } from "@/lib/format";

/** What a share group is doing with its unfinished records. */
export function ShareStats({ share }: { share: Schema<"ShareGroup"> }) {
  const { oldest_lock: oldest, dead_letter_failure: failure } = share;
  return (
    <>
      <Stats>
        <Stat
          label="Locked records"
          value={formatCount(share.locked_records)}
          hint={share.at_lock_limit ? "at the limit on locks" : "held by members"}
        />
        <Stat
          label="Oldest lock"
          value={oldest ? formatDuration(oldest.held_ms) : "–"}
          hint={oldest && `${oldest.member}, partition ${oldest.partition}, offset ${oldest.offset}`}
        />
        <Stat
          label="Redeliveries"
          value={formatCount(share.redeliveries)}
          hint={`${formatCount(share.backing_off_records)} backing off`}
        />
        <Stat label="Dead records" value={formatCount(share.dead_records)} hint="awaiting dead letters" />
      </Stats>
      {failure && (
        <Notice tone="warn" title={`${plural(share.dead_records, "dead record")} cannot be written`}>
          {sentence(failure)}
        </Notice>
      )}
    </>
  );
}
