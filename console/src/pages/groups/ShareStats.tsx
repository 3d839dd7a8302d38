import type { Schema } from "@/api/client";
import { Link, Notice, Stat, Stats } from "@/components";
import { formatCount, formatDuration, plural, sentence } from "@/lib/format";
import { topicPath } from "@/lib/url";

function DeadLetterTopic({ share }: { share: Schema<"ShareGroup"> }) {
  const { discards_dead_records: discards, dead_letter_topic: topic } = share;
  if (discards === null) return "counted once the upgrade is finalized";
  if (discards && share.key_order) return "no dead-letter topic, so a failing record holds its key";
  if (discards) return "no dead-letter topic is set, so new ones are discarded";
  if (!topic) return "you may not see the dead-letter topic’s name";
  return (
    <>
      dead-letter topic{" "}
      <Link to={topicPath(topic, "records")} underline="always">
        {topic}
      </Link>
    </>
  );
}

/** What a share group is doing with its unfinished records, and with its dead ones. */
export function ShareStats({ share }: { share: Schema<"ShareGroup"> }) {
  const { oldest_lock: oldest, dead_letter_failure: failure, dead_records_waiting: waiting } = share;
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
        <Stat
          label="Dead records in total"
          value={formatCount(share.dead_records_total)}
          hint={
            <>
              {waiting > 0 && `${formatCount(waiting)} without a dead letter yet · `}
              <DeadLetterTopic share={share} />
            </>
          }
        />
      </Stats>
      {failure && (
        <Notice tone="warn" title={`${plural(waiting, "dead record")} cannot be written`}>
          {sentence(failure)}
        </Notice>
      )}
    </>
  );
}

/** The records that wait for their time, which are no part of the lag. */
export function DelayStats({ delay }: { delay: Schema<"Delay"> }) {
  return (
    <>
      <Stats>
        <Stat
          label="Waiting for their time"
          value={formatCount(delay.delayed_records)}
          hint="not counted as lag"
        />
        <Stat label="Next one due in" value={formatDuration(delay.next_due_ms)} />
      </Stats>
      {delay.holds_back_records && (
        <Notice tone="warn" title="Too many records wait for their time">
          They fill the look-ahead, so later records wait even if they are due.
        </Notice>
      )}
    </>
  );
}
