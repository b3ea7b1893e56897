package isolate

import (
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/user"
	"path/filepath"
	"slices"
	"strconv"
	"sync"
	"time"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/durable"
	"github.com/blixard/blixard/vmm/shim"
)

// Grants is a directory with one file for each path that a user of this machine has shared.
type Grants string

// grant is the content of such a file.
type grant struct {
	// User has the ids of the process that has asked. The account may have more groups.
	User shim.User
	// AccountGroups are the groups of the account at that time.
	AccountGroups []uint32
}

// grantsLock keeps Sweep from deleting a grant that is being renewed.
var grantsLock sync.Mutex

// CheckOwner returns why this process can't serve shares with the rights of a user.
func CheckOwner(u shim.User) error {
	uid := os.Geteuid()
	gid := os.Getegid()
	if uid == 0 {
		return nil
	}
	if uid != int(u.UID) || gid != int(u.GID) {
		return fmt.Errorf("the daemon runs as %d:%d, and can't use the rights of %d:%d", uid, gid, u.UID, u.GID)
	}
	return nil
}

// Add records that a user has granted a share.
func (g Grants) Add(share *blixardv1.Share, u shim.User) error {
	grantsLock.Lock()
	defer grantsLock.Unlock()

	if err := durable.MkdirAll(string(g), 0o700); err != nil {
		return err
	}
	text, _ := json.Marshal(grant{User: u, AccountGroups: accountGroups(share.User)}) // only numbers
	return durable.WriteFile(g.path(share), text, 0o600)
}

func (g Grants) path(share *blixardv1.Share) string {
	return filepath.Join(string(g), fmt.Sprintf("%s-%t-%x", share.User, share.ReadOnly, sha256.Sum256([]byte(share.Source))))
}

// Owner returns the user who has granted a share, without the groups that the account has lost since.
func (g Grants) Owner(share *blixardv1.Share) (*shim.User, error) {
	text, err := os.ReadFile(g.path(share))
	if errors.Is(err, os.ErrNotExist) {
		return nil, fmt.Errorf("the user %s of this host has not shared %s: create the VM on this host as that user", share.User, share.Source)
	}
	if err != nil {
		return nil, err
	}

	var granted grant
	if err := json.Unmarshal(text, &granted); err != nil {
		return nil, fmt.Errorf("%s: %w", g.path(share), err)
	}

	currentGroups := accountGroups(share.User)
	isLost := func(group uint32) bool {
		return slices.Contains(granted.AccountGroups, group) && !slices.Contains(currentGroups, group)
	}

	if isLost(granted.User.GID) {
		return nil, fmt.Errorf("the user %s has shared %s with the group %d, and is no longer in it: create the VM again", share.User, share.Source, granted.User.GID)
	}
	granted.User.Groups = slices.DeleteFunc(granted.User.Groups, isLost)
	return &granted.User, nil
}

// accountGroups returns the groups of the account with a user id, or nil if it can't be read.
func accountGroups(uid string) (ids []uint32) {
	account, err := user.LookupId(uid)
	if err != nil {
		return nil
	}

	groups, _ := account.GroupIds()
	for _, group := range groups {
		if id, err := strconv.ParseUint(group, 10, 32); err == nil {
			ids = append(ids, uint32(id))
		}
	}
	return ids
}

// Sweep deletes the grants that were added before a time, except those of the shares that inUse returns.
// Sweep calls inUse only if a grant exists.
func (g Grants) Sweep(before time.Time, inUse func() ([]*blixardv1.Share, error)) error {
	entries, _ := os.ReadDir(string(g)) // the first grant creates the directory
	if len(entries) == 0 {
		return nil
	}

	shares, err := inUse()
	if err != nil {
		return err
	}

	kept := map[string]bool{}
	for _, share := range shares {
		kept[g.path(share)] = true
	}

	grantsLock.Lock()
	defer grantsLock.Unlock()
	var errs []error
	for _, entry := range entries {
		path := filepath.Join(string(g), entry.Name())
		info, err := os.Stat(path)
		if err != nil {
			continue
		}
		if !kept[path] && info.ModTime().Before(before) {
			errs = append(errs, os.Remove(path))
		}
	}
	return errors.Join(errs...)
}
