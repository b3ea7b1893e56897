package restic

import "context"

// Size returns the bytes that the data of all snapshots use in the repository. It reads their directories, but no data.
func (c *Client) Size(ctx context.Context) (uint64, error) {
	out, err := c.output(ctx, command{args: []string{"stats", "--no-lock", "--json", "--mode=raw-data"}})
	if err != nil {
		return 0, err
	}

	var stats struct {
		TotalSize uint64 `json:"total_size"`
	}
	err = decode(out, &stats)
	return stats.TotalSize, err
}

// PruneAll is Prune, but leaves no unused data. Prune tolerates 5% of them, so that it rewrites fewer files.
func (c *Client) PruneAll(ctx context.Context) error {
	return c.withLock(ctx, func() error { return c.run(ctx, command{args: []string{"prune", "--max-unused=0"}}) })
}
