// Repeats a task while the tab is visible, with a pause after each turn.
const PATIENCE_MS = 5000;

export class Poll {
  // `task(signal)` asks the node and shows the answer. `onError` gets its error, unless the turn was cancelled.
  constructor(pauseMs, task, onError = () => {}) {
    Object.assign(this, { pauseMs, task, onError });
    document.addEventListener("visibilitychange", () => this.turn && !document.hidden && this.start());
  }

  // Takes a turn at once.
  async start() {
    this.stop();
    const turn = new AbortController();
    this.turn = turn;
    const deadline = setTimeout(() => turn.abort(), PATIENCE_MS);
    try {
      await this.task(turn.signal);
    } catch (error) {
      if (turn === this.turn) this.onError(error);
    }
    clearTimeout(deadline);
    if (turn === this.turn) this.timer = setTimeout(() => document.hidden || this.start(), this.pauseMs);
  }

  stop() {
    clearTimeout(this.timer);
    this.turn?.abort();
    this.turn = null;
  }
}
