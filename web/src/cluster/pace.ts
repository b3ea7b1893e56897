const tilesPerFrame = 100;
/** The frame of a box costs about as much as this number of tiles. */
const boxCost = 10;

const waiting = new Map<() => void, number>();

/** Calls render in one of the next frames. Each frame renders a limited number of tiles. */
export function inTurn(render: () => void, tiles: number) {
  if (!waiting.size) requestAnimationFrame(renderSome);
  waiting.set(render, tiles + boxCost);
}

function renderSome() {
  let budget = tilesPerFrame;
  for (const [render, cost] of waiting) {
    waiting.delete(render);
    render();
    if ((budget -= cost) <= 0) break;
  }
  if (waiting.size) requestAnimationFrame(renderSome);
}
