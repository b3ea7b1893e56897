package isolate

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"os/user"
	"path/filepath"
	"strconv"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/durable"
	"github.com/blixard/blixard/vmm/shim"
)

// Grants is a directory with one file for each path that a user of this machine has shared.
type Grants string

// Add records that a user has granted a share.
func (g Grants) Add(sh *logv1.Share, uid, gid uint32) error {
	if own := os.Geteuid(); own != 0 && (own != int(uid) || os.Getegid() != int(gid)) {
		return fmt.Errorf("the daemon runs as %d:%d, and can't use the rights of %d:%d", own, os.Getegid(), uid, gid)
	}
	if err := durable.MkdirAll(string(g), 0o700); err != nil {
		return err
	}
	return durable.WriteFile(g.path(sh), fmt.Appendln(nil, uid, gid), 0o600)
}

func (g Grants) path(sh *logv1.Share) string {
	return filepath.Join(string(g), fmt.Sprintf("%s-%t-%x", sh.User, sh.ReadOnly, sha256.Sum256([]byte(sh.Source))))
}

// Owner returns the user who has granted a share, with the groups that the user has now.
func (g Grants) Owner(sh *logv1.Share) (*shim.User, error) {
	u := new(shim.User)
	text, err := os.ReadFile(g.path(sh))
	if errors.Is(err, os.ErrNotExist) {
		return nil, fmt.Errorf("the user %s of this host has not shared %s: create the VM on this host as that user", sh.User, sh.Source)
	} else if err != nil {
		return nil, err
	}
	if _, err := fmt.Sscan(string(text), &u.UID, &u.GID); err != nil {
		return nil, fmt.Errorf("%s: %w", g.path(sh), err)
	}
	if account, err := user.LookupId(sh.User); err == nil {
		groups, _ := account.GroupIds() // without them, the user has fewer rights
		for _, group := range groups {
			if id, err := strconv.ParseUint(group, 10, 32); err == nil {
				u.Groups = append(u.Groups, uint32(id))
			}
		}
	}
	return u, nil
}
