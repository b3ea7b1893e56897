package eval

import (
	"context"
	"io/fs"
	"os/exec"
	"path/filepath"
	"strings"

	"github.com/blixard/blixard/nixflake"
)

// fetch is nix.prefetch for a source without a file that Evaluator.RefuseFile refuses.
func (f *Flake) fetch(ctx context.Context, what, url string) (tree, error) {
	ref, isLocal := nixflake.ParseLocalRef(url)
	query := parseQuery(ref.Query)
	namesCommit := query.Has("rev") || query.Has("ref")
	if isLocal && !namesCommit {
		if err := f.refuseSecrets(ctx, ref.Scheme, ref.Path); err != nil {
			return tree{}, err
		}
	}

	// Only Nix's copy shows the files of another commit. The refusal then still keeps them from the hosts.
	source, err := f.nix.prefetch(ctx, what, url)
	if err == nil && namesCommit {
		err = f.refuseSecrets(ctx, "path", source.StorePath)
	}
	return source, err
}

// refuseSecretsOfInputs checks the inputs of a lock file that are directories of this machine.
func (f *Flake) refuseSecretsOfInputs(ctx context.Context, lock lockFile) error {
	for _, node := range lock.Nodes {
		ref := nixflake.LocalRef{Scheme: "path", Path: node.Locked.Path}
		if node.Locked.Type == "git" {
			ref, _ = nixflake.ParseLocalRef("git+" + node.Locked.URL)
		}
		if !filepath.IsAbs(ref.Path) {
			continue
		}
		if err := f.refuseSecrets(ctx, ref.Scheme, ref.Path); err != nil {
			return err
		}
	}
	return nil
}

func (f *Flake) refuseSecrets(ctx context.Context, scheme, dir string) error {
	if f.evaluator.RefuseFile == nil {
		return nil
	}
	for _, file := range copiedFiles(ctx, scheme, dir) {
		if err := f.evaluator.RefuseFile(file); err != nil {
			return err
		}
	}
	return nil
}

// copiedFiles returns the files of a directory that Nix would copy. If Git can't list those that it tracks, all count.
func copiedFiles(ctx context.Context, scheme, dir string) (files []string) {
	if scheme == "git+file" {
		// The setting keeps a repository from naming a program for Git to run.
		git := exec.CommandContext(ctx, "git", "-C", dir, "-c", "core.fsmonitor=false", "ls-files", "-z", "--recurse-submodules")
		if tracked, err := git.Output(); err == nil {
			for name := range strings.SplitSeq(string(tracked), "\x00") {
				files = append(files, filepath.Join(dir, name))
			}
			return files
		}
	}

	_ = filepath.WalkDir(dir, func(file string, _ fs.DirEntry, _ error) error { // Nix reports what can't be read
		files = append(files, file)
		return nil
	})
	return files
}
