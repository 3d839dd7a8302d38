import { NumberInput, type NumberInputProps } from "@mantine/core";
import { useQuery } from "@tanstack/react-query";
import { topicQuery } from "./topicQuery";

interface Props extends Omit<NumberInputProps, "value" | "onChange"> {
  topic: string;
  value: number | undefined;
  onChange: (partition: number | undefined) => void;
}

/** An optional partition. Only a fixed topic has this field, unless a link has filled it in. */
export function PartitionInput({ topic, value, onChange, ...rest }: Props) {
  const { data } = useQuery(topicQuery(topic));
  if (data?.kind !== "fixed" && value === undefined) return null;
  return (
    <NumberInput
      label="Partition"
      hideControls
      allowDecimal={false}
      allowNegative={false}
      value={value ?? ""}
      onChange={(typed) => onChange(typed === "" ? undefined : Number(typed))}
      {...rest}
    />
  );
}
