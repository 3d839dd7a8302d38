import { useEffect, useState } from "react";

/** Returns the focus to the control that opened a dialog. Mantine does not if the dialog is unmounted. */
export function useReturnFocus() {
  const [opener] = useState(document.activeElement);
  useEffect(
    () => () => {
      if (opener instanceof HTMLElement) opener.focus({ preventScroll: true });
    },
    [opener],
  );
}
