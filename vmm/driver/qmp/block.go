package qmp

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/blixard/blixard/vmm/ctxtime"
)

// This file has the commands for block nodes and NBD exports that captures and mirrors share.

// blockNode returns the block node of a drive.
func (c *Client) blockNode(ctx context.Context, drive string) (string, error) {
	var devices []struct {
		Name     string `json:"device"`
		Inserted struct {
			Node string `json:"node-name"`
		} `json:"inserted"`
	}
	if err := c.Execute(ctx, "query-block", nil, &devices); err != nil {
		return "", err
	}

	for _, device := range devices {
		if device.Name == drive && device.Inserted.Node != "" {
			return device.Inserted.Node, nil
		}
	}
	return "", fmt.Errorf("QEMU has no drive %s", drive)
}

// listNodes returns the block nodes whose names have a prefix.
func (c *Client) listNodes(ctx context.Context, prefix string) ([]string, error) {
	var nodes []struct {
		Name string `json:"node-name"`
	}
	if err := c.Execute(ctx, "query-named-block-nodes", map[string]any{"flat": true}, &nodes); err != nil {
		return nil, err
	}

	var names []string
	for _, node := range nodes {
		if strings.HasPrefix(node.Name, prefix) {
			names = append(names, node.Name)
		}
	}
	return names, nil
}

func (c *Client) addNode(ctx context.Context, options map[string]any) error {
	return c.Execute(ctx, "blockdev-add", options, nil)
}

// deleteNodes deletes those of the nodes whose names have a prefix.
func (c *Client) deleteNodes(ctx context.Context, nodes []string, prefix string) error {
	for _, node := range nodes {
		if !strings.HasPrefix(node, prefix) {
			continue
		}
		if err := c.Execute(ctx, "blockdev-del", map[string]any{"node-name": node}, nil); err != nil {
			return err
		}
	}
	return nil
}

// QEMU has no error class for these refusals, so only their texts identify them.
const (
	nbdAlreadyRunning = "already running"
	nbdNotRunning     = "not running"
)

func (c *Client) startNBDServer(ctx context.Context, socket string) error {
	addr := map[string]any{"type": "unix", "data": map[string]any{"path": socket}}
	return c.Execute(ctx, "nbd-server-start", map[string]any{"addr": addr}, nil)
}

// Unexport removes all exports. Afterwards, only the guest can write to the disks.
func (c *Client) Unexport(ctx context.Context) error {
	err := c.Execute(ctx, "nbd-server-stop", nil, nil)
	if err != nil && !strings.Contains(err.Error(), nbdNotRunning) {
		return err
	}

	// An export remains until its client has been disconnected.
	for {
		remaining, err := c.listExports(ctx)
		if err != nil {
			return err
		}
		if len(remaining) == 0 {
			return nil
		}

		if !ctxtime.Sleep(ctx, 20*time.Millisecond) {
			return fmt.Errorf("QEMU still accepts writes to %v: %w", remaining, ctx.Err())
		}
	}
}

// listExports returns the ids of all exports.
func (c *Client) listExports(ctx context.Context) ([]string, error) {
	var exports []struct {
		ID string `json:"id"`
	}
	if err := c.Execute(ctx, "query-block-exports", nil, &exports); err != nil {
		return nil, err
	}

	var ids []string
	for _, export := range exports {
		ids = append(ids, export.ID)
	}
	return ids, nil
}
