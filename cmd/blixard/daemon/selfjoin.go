package daemon

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/proto/advice"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/api"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/mtls"
	"github.com/blixard/blixard/vmm/ctxtime"
	"github.com/blixard/blixard/vmm/storage/hostfs"
)

// selfJoin joins a cluster with the invitation in Config.InvitationFile. Nobody watches, so it does less than
// 'blixard cluster join': it never leaves a cluster, never uses a data directory with the remains of a node, and never
// takes another name than the node's own.
//
// A problem that can pass, such as a missing file or a server that is off, only delays the join. A refusal that needs
// an admin stops it until the file has another invitation. The daemon runs in both cases, because an exit would only make
// systemd restart it, and because the admin may need it for 'cluster init', 'cluster join' or 'cluster restore'.
type selfJoin struct {
	d       *daemon
	systemd notifier

	tried     string        // the invitation of the last attempt
	isRefused bool          // the cluster has refused that invitation
	pause     time.Duration // after the last attempt
	retryAt   time.Time
}

const (
	// invitationPoll is how often the file is read. sops-nix and agenix replace a link above it, which inotify would miss.
	invitationPoll = time.Second
	// maxJoinPause is the longest time between two attempts.
	maxJoinPause = 30 * time.Second
	// joinTimeout limits one attempt.
	joinTimeout = 2 * time.Minute
)

// beginToJoin lets a node in no cluster join by itself, or else logs how it can join. stop cancels that.
func (d *daemon) beginToJoin(ctx context.Context, systemd notifier) (stop func()) {
	ctx, stop = context.WithCancel(ctx)
	switch {
	case d.isInCluster():
	case d.cfg.InvitationFile == "":
		d.log.Info("this node is not in a cluster yet: run 'blixard cluster init' to create one, or 'blixard cluster join TOKEN' to join one")
	default:
		go (&selfJoin{d: d, systemd: systemd}).run(ctx)
	}
	return stop
}

// isInCluster reports whether the node has an identity. That includes a node that is removed, superseded or behind.
func (d *daemon) isInCluster() bool { return d.Status().Identity.ClusterID != "" }

// run returns when the node is in a cluster, by any means, or when ctx ends.
func (j *selfJoin) run(ctx context.Context) {
	for !j.step(ctx) {
		if !ctxtime.Sleep(ctx, invitationPoll) {
			return
		}
	}
	j.d.joinProblem.Store(nil)
	j.systemd.sendState("STATUS=")
}

// step makes an attempt if one is due, and reports whether the node is in a cluster.
func (j *selfJoin) step(ctx context.Context) bool {
	d := j.d
	invitation, readErr := readInvitation(d.cfg.InvitationFile)

	// The lock covers the checks too. Otherwise the join would delete a cluster that 'cluster init' has just created.
	d.lifecycleMu.Lock()
	defer d.lifecycleMu.Unlock()
	if d.isInCluster() {
		return true
	}

	if err := d.checkDataDirEmpty(); err != nil {
		j.reportStop(err.Error(), fmt.Sprintf("if the cluster still lists this node, run 'blixard node remove --lost %s' on a server; "+
			"then run 'blixard cluster join TOKEN' here, which keeps the disks, or move the content of the directory away "+
			"and run 'blixard node restart'", advice.Word(d.cfg.Name)))
		return false
	}
	if readErr != nil {
		j.tried = "" // so that the status gets the result of an attempt again, even if the same file returns
		j.reportWait(readErr.Error(), "save the token of 'blixard node invite "+advice.Word(d.cfg.Name)+"' in that file, "+
			"or run 'blixard cluster init' if this is the first machine")
		return false
	}

	if invitation.String() != j.tried {
		*j = selfJoin{d: d, systemd: j.systemd, tried: invitation.String()}
	}
	if j.isRefused || time.Now().Before(j.retryAt) {
		return false
	}
	return j.attempt(ctx, invitation)
}

// attempt reports whether the node has joined. The caller holds lifecycleMu.
func (j *selfJoin) attempt(ctx context.Context, invitation *mtls.Token) bool {
	d := j.d
	if j.pause == 0 {
		j.reportWait("the first attempt is under way", "wait a moment")
	}

	attemptCtx, cancel := context.WithTimeout(ctx, joinTimeout)
	defer cancel()
	err := d.join(attemptCtx, api.Joining{Invitation: invitation, NeedsOwnName: true})
	if err == nil {
		id := d.Status().Identity
		d.log.Info("joined the cluster", "cluster", id.ClusterID, "name", id.Name)
		return true
	}
	if ctx.Err() != nil {
		return false
	}

	j.pause = min(max(2*j.pause, invitationPoll), maxJoinPause)
	j.retryAt = time.Now().Add(j.pause)
	j.handleFailure(err)
	return false
}

// handleFailure reports a failed attempt, and decides whether the invitation gets another one.
func (j *selfJoin) handleFailure(err error) {
	detail, _ := apierr.Refused(err)
	if detail == nil {
		detail = &logv1.Error{Message: err.Error()}
	}
	name := advice.Word(j.d.cfg.Name)
	inviteAgain := "run 'blixard node invite " + name + "' on a server, and save the new token in " + j.d.cfg.InvitationFile

	switch detail.Reason {
	case text.TokenInvalid.Name, text.NameNotInvited.Name, text.NodeExists.Name:
		// A member without its file system looks like a new machine, and its removal would give up its disks.
		j.refuse(detail.Message, "if the data of "+name+" are only missing from "+j.d.cfg.DataDir+", mount them and run 'blixard node restart'. "+
			"If they are gone and 'blixard node list' still shows "+name+", make sure that no other "+
			"machine is that node, and run 'blixard node remove --lost "+name+"'. To join as a new node, "+inviteAgain)
		j.releaseKey()
	case text.NodeAddressInUse.Name, text.InvitedAsHost.Name:
		j.refuse(detail.Message, detail.Advice+"; then "+inviteAgain)
		j.releaseKey()
	case text.TokenExpired.Name:
		j.refuse(detail.Message, inviteAgain)
	case text.JoinedUnderOtherName.Name:
		j.refuse(detail.Message, detail.Advice)
	case "": // the error is this node's own
		if _, isUnreached := errors.AsType[unreachedError](err); !isUnreached && detail.Advice != "" {
			j.reportWait(detail.Message, detail.Advice)
			return
		}
		j.reportWait(detail.Message, "check that a server runs, and that it and this machine can reach each other's port "+
			"(the setting advertise chooses this node's address); if the cluster has other servers or another CA by now, "+inviteAgain)
	default:
		j.reportWait(detail.Message, cmp.Or(detail.Advice, "run 'blixard cluster status' on a server"))
	}
}

func (j *selfJoin) refuse(why, next string) {
	j.isRefused = true
	j.reportStop(why, next)
}

// releaseKey lets the next start create a new key, after a refusal that a member's key never gets. Otherwise all
// machines from an image of this disk would have one key.
func (j *selfJoin) releaseKey() {
	_ = os.Remove(j.d.joinIDFile()) // missing if no attempt has come that far
}

func (j *selfJoin) reportWait(why, next string) {
	if j.publish("keeps trying to join one: "+why, next) {
		j.d.log.Warn("this node has not joined its cluster yet, and keeps trying", "why", why, "next", next)
	}
}

func (j *selfJoin) reportStop(why, next string) {
	if j.publish("has stopped trying to join one: "+why, next) {
		j.d.log.Error("this node has stopped trying to join its cluster", "why", why, "next", next)
	}
}

// publish shows a problem in the status of the node and of its service, and reports whether the problem is new.
func (j *selfJoin) publish(message, next string) bool {
	problem := &logv1.Error{Message: message, Advice: next}
	if proto.Equal(j.d.joinProblem.Swap(problem), problem) {
		return false
	}
	j.systemd.sendState("STATUS=This node is not in a cluster, and " + strings.ReplaceAll(message, "\n", " "))
	return true
}

// readInvitation returns the invitation in a file. No error contains a part of the file.
func readInvitation(path string) (*mtls.Token, error) {
	const maxBytes = 64 << 10

	if err := checkNotInStore(path, nixStore); err != nil {
		return nil, err
	}
	file, err := os.OpenFile(path, os.O_RDONLY|syscall.O_NONBLOCK, 0) // a named pipe would block
	if errors.Is(err, os.ErrNotExist) {
		return nil, fmt.Errorf("the invitation_file %s does not exist", path)
	}
	if err != nil {
		return nil, fmt.Errorf("cannot read the invitation_file: %w", err)
	}
	defer file.Close()

	content, err := io.ReadAll(io.LimitReader(file, maxBytes))
	if err != nil {
		return nil, fmt.Errorf("cannot read the invitation_file: %w", err)
	}
	invitation, err := mtls.FindToken(string(content))
	if err != nil {
		return nil, fmt.Errorf("the invitation_file %s has no invitation: %w", path, err)
	}
	return invitation, nil
}

// checkNotInStore refuses an invitation to which links lead into the Nix store, as those of environment.etc do.
func checkNotInStore(path, store string) error {
	target, _ := filepath.EvalSymlinks(path) // the caller reports a file that it can't open
	if target == "" || !hostfs.IsWithin(target, store) {
		return nil
	}
	return fmt.Errorf("the invitation_file %s is a link into the Nix store, which all users can read; "+
		"revoke that invitation, and provide another one as a secret", path)
}

// ownFiles has patterns for the files that the data directory can have before the node has ever been in a cluster.
var ownFiles = []string{
	DatabaseFile + "*", tlsDir, artifactsDir, runDirFile, addressFileName, joinIDFileName,
	"local.*",    // of the command that has started the node
	"lost+found", // of a file system of its own
	".*",         // such as .zfs and .snapshots, and temporary files
}

// checkDataDirEmpty returns an error if the data directory of a node without an identity has more than this daemon has
// put there. Such a node has lost its database or has left a cluster, which may still count on its disks.
func (d *daemon) checkDataDirEmpty() error {
	entries, err := os.ReadDir(d.cfg.DataDir)
	if err != nil {
		return fmt.Errorf("cannot read the data directory: %w", err)
	}

	for _, entry := range entries {
		if !d.isOwnFile(entry.Name()) {
			return fmt.Errorf("the data directory %s is not empty: it has %q", d.cfg.DataDir, entry.Name())
		}
	}
	return nil
}

// isOwnFile reports whether a name in the data directory says nothing about an earlier node.
func (d *daemon) isOwnFile(name string) bool {
	if name == spentFileName && d.mayHaveUnfinishedJoin() { // finishJoin writes it just before the identity
		return true
	}

	matchesName := func(pattern string) bool {
		matches, _ := filepath.Match(pattern, name) // the patterns are valid
		return matches
	}
	leadsTo := func(path string) bool { return path != "" && hostfs.IsWithin(path, filepath.Join(d.cfg.DataDir, name)) }
	return slices.ContainsFunc(ownFiles, matchesName) || slices.ContainsFunc([]string{d.cfg.CacheDir, d.cfg.RunDir, d.cfg.InvitationFile}, leadsTo)
}
