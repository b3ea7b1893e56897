package restic

import (
	"errors"
	"fmt"
	"testing"
)

func TestOnlyTheVerdictOfResticIsAFailure(t *testing.T) {
	const (
		remote = "rest:http://127.0.0.1/"
		local  = "/mnt/backup"
	)
	retry := func(pack, reason string) string {
		return fmt.Sprintf("Load(<data/%s>, 100, 0) returned error, retrying after 1s: %s\n", pack, reason)
	}
	inARow := func(reason string) string { return retry("a", reason) + retry("a", reason) + retry("a", reason) }
	onceEach := func(reason string) string { return retry("a", reason) + retry("b", reason) + retry("c", reason) }
	const (
		cut       = "ReadFull: unexpected EOF"
		forbidden = "unexpected HTTP response (403): 403 Forbidden"
		hasErrors = "Fatal: repository contains errors\n"
	)

	for name, c := range map[string]struct {
		location, stderr string
		exit             int
		want             error
	}{
		"several downloads are cut once":         {remote, onceEach(cut), 0, nil},
		"one download is cut several times":      {remote, inARow(cut), 0, nil},
		"several requests are refused once":      {remote, onceEach(forbidden), 0, nil},
		"one request is refused again and again": {remote, inARow(forbidden), 0, ErrDenied},
		"a local file is too short":              {local, inARow(cut), 0, ErrDamaged},
		"a cut precedes another failure":         {remote, retry("a", cut) + "Fatal: out of memory\n", 1, ErrFailed},
		"an outage precedes the find of damage":  {remote, retry("a", "connection reset") + "pack b: does not exist\n" + hasErrors, 1, ErrDamaged},
		"only the retries have the reason":       {remote, retry("a", "connection reset") + "Fatal: gave up\n", 1, ErrUnreachable},
		"a check gives up a cut download":        {remote, "pack a failed to download: StreamPack: " + cut + "\n" + hasErrors, 1, ErrUnreachable},
		"a check gives up on a failing server":   {remote, "pack a failed to download: unexpected HTTP response (500)\n" + hasErrors, 1, ErrUnreachable},
		"a check finds a truncated pack":         {remote, "pack a: unexpected file size: got 1, expected 2\nerror: " + cut + "\n", 1, ErrDamaged},
	} {
		t.Run(name, func(t *testing.T) {
			replaceRestic(t, fmt.Sprintf("printf %%s '%s' >&2; exit %d", c.stderr, c.exit))
			if err := newTestClient(t, c.location).Check(t.Context()); !errors.Is(err, c.want) {
				t.Errorf("got %v, want %v", err, c.want)
			}
		})
	}
}
