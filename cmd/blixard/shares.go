package main

import (
	"slices"
	"strings"

	"github.com/blixard/blixard/cmd/blixard/failure"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// applyShares sets the shares of a spec from --share: TAG=/DIR, TAG=/DIR:ro, or none.
func (c *SpecFlags) applyShares(s *logv1.VMSpec) error {
	if len(c.Share) == 0 {
		return nil
	}
	s.Shares = nil
	if slices.Equal(c.Share, []string{"none"}) {
		return nil
	}
	for _, text := range c.Share {
		tag, folder, ok := strings.Cut(text, "=")
		folder, readOnly := strings.CutSuffix(folder, ":ro")
		if !ok || tag == "" || !strings.HasPrefix(folder, "/") {
			return failure.Usagef("--share %s: want TAG=/DIRECTORY or TAG=/DIRECTORY:ro, with a directory of the host", text)
		}
		s.Shares = append(s.Shares, &logv1.Share{Tag: tag, Source: folder, ReadOnly: readOnly})
	}
	return nil
}
