// A setting that is kept in local storage, if the browser allows that.

export function remembered(key, choices) {
  let current = choices[0];
  try {
    const stored = localStorage.getItem(key);
    if (choices.includes(stored)) current = stored;
  } catch {
    // Storage is blocked, so the setting only lasts until the page is closed.
  }
  return {
    get value() {
      return current;
    },
    set value(choice) {
      current = choice;
      try {
        localStorage.setItem(key, choice);
      } catch {
        // Storage is blocked.
      }
    },
    next() {
      return choices[(choices.indexOf(current) + 1) % choices.length];
    },
  };
}
