package executor

import (
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

func TestStartRequiresThePathsThatItMustNotCreate(t *testing.T) {
	for name, test := range map[string]struct {
		files                                      string // below the root; a directory ends with a slash
		isShared, readOnly, isExisting, credential bool
		refusal                                    string
	}{
		"a new share is created":               {},
		"a share from another host":            {isExisting: true, refusal: "has used it before"},
		"a share that the user has created":    {isExisting: true, files: "data/"},
		"a missing credential":                 {credential: true, refusal: "credential"},
		"a writable share needs the marker":    {isShared: true, files: "data/file", refusal: "may not be mounted"},
		"a mounted path lacks the share":       {isShared: true, files: sharedMarker, refusal: "is missing on this host"},
		"a mounted path":                       {isShared: true, files: "data/ " + sharedMarker},
		"secrets that each host has decrypted": {isShared: true, readOnly: true, files: "data/db/token"},
		"a read-only share of a mount point":   {isShared: true, readOnly: true, files: "data/db/", refusal: "missing or empty"},
		"a read-only share that may be empty":  {isShared: true, readOnly: true, files: "data/ " + sharedMarker},
		"a credential in a shared path":        {isShared: true, credential: true, files: "data"},
	} {
		t.Run(name, func(t *testing.T) {
			root := t.TempDir()
			for file := range strings.FieldsSeq(test.files) {
				dir, base := filepath.Split(root + "/" + file)
				err := os.MkdirAll(dir, 0o700)
				if base != "" {
					err = errors.Join(err, os.WriteFile(dir+base, nil, 0o600))
				}
				if err != nil {
					t.Fatal(err)
				}
			}

			h := &Host{}
			if test.isShared {
				h.cfg.SharedPaths = []string{root}
			}
			path := root + "/data"
			config := &blixardv1.MicrovmConfig{Mounts: []*blixardv1.MicrovmMount{{Source: path, ReadOnly: test.readOnly}}}
			if test.credential {
				config = &blixardv1.MicrovmConfig{HostCredentials: []string{path}}
			}
			assignment := flakeWith(config)
			if test.isExisting {
				assignment.ExistingPaths = []string{path}
			}

			err := h.checkPathsExist(assignment, nil)
			if (err == nil) != (test.refusal == "") || (err != nil && !strings.Contains(err.Error(), test.refusal)) {
				t.Errorf("the check has ended with %v, want %q", err, test.refusal)
			}
			if _, isLoss := errors.AsType[*missingDisks](err); isLoss {
				t.Error("the host reports a missing disk, so the cluster tries no other host")
			}
		})
	}
}

func TestShareOfAModuleMustBeSharedForCopies(t *testing.T) {
	assignment := &logv1.Assignment{Spec: &blixardv1.VMSpec{Copies: 2, Shares: []*blixardv1.Share{{Source: "/srv/listed"}}}}
	if err := (&Host{}).checkPathsExist(assignment, []string{"/srv/listed"}); err != nil {
		t.Errorf("a host that has withdrawn a path refuses its VM: %v", err)
	}
	if err := (&Host{}).checkPathsExist(assignment, []string{"/srv/added"}); err == nil {
		t.Error("a VM with copies starts with a share that no other host has")
	}
}

func TestImportNeedsItsSharedPathMounted(t *testing.T) {
	shared := t.TempDir()
	h := &Host{cfg: Config{AllowPaths: []string{shared}, SharedPaths: []string{shared}}}
	if _, err := h.resolveOriginal(shared, "", ""); err == nil || !strings.Contains(err.Error(), "may not be mounted") {
		t.Errorf("the import of a bare mount point has the error %v", err)
	}

	if err := os.WriteFile(filepath.Join(shared, sharedMarker), nil, 0o644); err != nil {
		t.Fatal(err)
	}
	if _, err := h.resolveOriginal(shared, "", ""); err != nil {
		t.Error(err)
	}
}

func TestImportRefusesADirectoryThatHasLostItsFiles(t *testing.T) {
	dir := t.TempDir()
	disk := &importedDisk{volume: &logv1.DesiredVolume{TakeOver: dir, Disk: "var.img"}, path: dir}
	assignment := flakeWith(&blixardv1.MicrovmConfig{Volumes: []*blixardv1.MicrovmVolume{
		{Image: "var.img", SizeBytes: 1 << 20, Origin: &blixardv1.MicrovmMount{Source: dir, Kind: blixardv1.MountKind_MOUNT_KIND_9P}},
	}})
	v := &vm{h: &Host{cfg: Config{StateDir: t.TempDir()}}}
	survey := func(plannedFiles uint64) error {
		assignment.Spec.GetFlake().Imports = []*blixardv1.ImportedPath{{Path: dir, Image: "var.img", FileCount: plannedFiles}}
		return v.surveyOriginal(t.Context(), assignment, disk, io.Discard)
	}

	if err := os.Mkdir(dir+"/lib", 0o755); err != nil {
		t.Fatal(err)
	}
	if err := survey(2); err != nil {
		t.Errorf("a directory that has always been empty: %v", err)
	}
	if err := survey(900); err == nil || !strings.Contains(err.Error(), "has no file now") {
		t.Errorf("a bare mount point: %v", err)
	}
	if err := errors.Join(os.WriteFile(dir+"/lib/db", nil, 0o600), survey(900)); err != nil {
		t.Errorf("a directory with fewer files: %v", err)
	}
}

func TestHostReportsUnusableSharedPaths(t *testing.T) {
	t.Parallel()
	shared := t.TempDir()
	b := newBench(t, func(c *Config) { c.SharedPaths = []string{shared} })

	for _, step := range []struct {
		file            string
		unmarked, empty int
	}{{unmarked: 1, empty: 1}, {file: "token", unmarked: 1}, {file: sharedMarker}} {
		if step.file != "" {
			if err := os.WriteFile(filepath.Join(shared, step.file), nil, 0o600); err != nil {
				t.Fatal(err)
			}
		}
		for deadline := time.Now().Add(time.Minute); ; time.Sleep(10 * time.Millisecond) {
			b.h.factsMu.Lock()
			facts := b.h.facts
			b.h.factsMu.Unlock()
			if len(facts.UnmarkedPaths) == step.unmarked && len(facts.EmptyPaths) == step.empty {
				break
			}
			if time.Now().After(deadline) {
				t.Fatalf("with the file %q, the unmarked paths are %q, and the empty ones %q", step.file, facts.UnmarkedPaths, facts.EmptyPaths)
			}
		}
	}
}

func TestHungSharedPathCountsAsEmpty(t *testing.T) {
	answers := make(chan sharedPathState)
	probe := &sharedPathProbe{inspect: func() sharedPathState { return <-answers }}
	expired := make(chan struct{})
	close(expired)
	for range 2 {
		if got := probe.state(expired); got.hasFiles {
			t.Errorf("a hung path has the state %+v", got)
		}
	}

	// Only one inspection waits, so it gets this answer.
	answers <- sharedPathState{isMarked: true, hasFiles: true}
	if got := probe.state(nil); !got.isMarked {
		t.Errorf("a path that responds again has the state %+v", got)
	}
}
