package qmp

import (
	"context"
	"crypto/rand"
	"slices"
	"strings"

	hostv1 "github.com/blixard/blixard/proto/blixard/host/v1"
)

// Each capture adds a dirty bitmap to the disk's own node, just before its moment. The bitmap records all later writes,
// and its random name is the token of the capture. Bitmaps are neither stored nor migrated, so a QEMU that has the bitmap
// has seen each write since.

const tokenPrefix = "backup-since-"

// ChangesBitmap is the name under which an export shows the writes since an earlier capture.
const ChangesBitmap = "changes"

// Bitmap is a dirty bitmap of a node.
type Bitmap struct {
	Name      string `json:"name"`
	Recording bool   `json:"recording"`
}

// Tracks reports whether QEMU has recorded all writes to the disk since the capture with a token.
func (d Disk) Tracks(token string) bool {
	return strings.HasPrefix(token, tokenPrefix) && slices.Contains(d.Inserted.Bitmaps, Bitmap{Name: token, Recording: true})
}

// TrackChanges returns a new token. Of the earlier ones, only parent remains valid, because the backup may still fail.
func (c *Client) TrackChanges(ctx context.Context, disk Disk, parent string) (token string, _ error) {
	node := disk.Inserted.Node
	for _, bitmap := range disk.Inserted.Bitmaps {
		if bitmap.Name == parent || !strings.HasPrefix(bitmap.Name, tokenPrefix) {
			continue
		}
		if err := c.Execute(ctx, "block-dirty-bitmap-remove", map[string]any{"node": node, "name": bitmap.Name}, nil); err != nil {
			return "", err
		}
	}

	token = tokenPrefix + rand.Text()
	return token, c.Execute(ctx, "block-dirty-bitmap-add", map[string]any{"node": node, "name": token, "granularity": hostv1.PieceBytes}, nil)
}

// copyChanges gives the view of a disk a ChangesBitmap, because QEMU exports no bitmap that is still recording.
func (c *Client) copyChanges(ctx context.Context, disk Disk, view, token string) error {
	add := map[string]any{"node": view, "name": ChangesBitmap, "granularity": hostv1.PieceBytes, "disabled": true}
	if err := c.Execute(ctx, "block-dirty-bitmap-add", add, nil); err != nil {
		return err
	}

	source := map[string]any{"node": disk.Inserted.Node, "name": token}
	return c.Execute(ctx, "block-dirty-bitmap-merge", map[string]any{"node": view, "target": ChangesBitmap, "bitmaps": []any{source}}, nil)
}
