package nix

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/blixard/blixard/nixflake"
)

// validateFiles checks that each file has its own path below the flake's directory.
func validateFiles(files []nixflake.File) error {
	seen := map[string]bool{}
	for _, file := range files {
		isBelowFlake := fs.ValidPath(file.Path) && file.Path != "."
		if !isBelowFlake || seen[file.Path] {
			return fmt.Errorf("nix: %.120q is not a valid path in a flake", file.Path)
		}
		if isLock(file) && file.Digest != "" {
			return errors.New("nix: flake.lock must be sent as text")
		}
		seen[file.Path] = true
	}
	return nil
}

// writeFlake writes the request's files and the lock to a directory.
func (j *job) writeFlake(ctx context.Context, flake string) error {
	if err := os.MkdirAll(flake, 0o700); err != nil {
		return fmt.Errorf("create the directory of the flake: %w", err)
	}

	for _, file := range j.request.Files {
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}

		path := filepath.Join(flake, filepath.FromSlash(file.Path))
		if file.Digest == "" {
			if err := writeFile(path, []byte(file.Text)); err != nil {
				return fmt.Errorf("write %s of the flake: %w", file.Path, err)
			}
			continue
		}
		if err := j.writeArtifact(file, path); err != nil {
			return fmt.Errorf("the artifact sha256:%.12s of %s: %w", file.Digest, file.Path, err)
		}
	}

	// The lock of an earlier build replaces the one among the files.
	if j.lock == j.given {
		return nil
	}
	if err := writeFile(filepath.Join(flake, lockFile), []byte(j.lock)); err != nil {
		return fmt.Errorf("write the lock of the flake: %w", err)
	}
	return nil
}

// writeArtifact writes an artifact to path.
func (j *job) writeArtifact(file nixflake.File, path string) error {
	artifact, err := j.readArtifact(file.Digest)
	if err != nil {
		return err
	}
	return writeFile(path, artifact)
}

// readArtifact returns the content of an artifact, and verifies its digest.
func (j *job) readArtifact(digest string) ([]byte, error) {
	if j.request.Open == nil {
		return nil, errors.New("this host can't fetch artifacts")
	}
	artifact, err := j.request.Open(digest)
	if err != nil {
		return nil, err
	}
	defer artifact.Close()

	content, err := io.ReadAll(io.LimitReader(artifact, nixflake.MaxArtifactBytes+1))
	if err != nil {
		return nil, err
	}
	if len(content) > nixflake.MaxArtifactBytes {
		return nil, fmt.Errorf("the size exceeds %d MiB", nixflake.MaxArtifactBytes>>20)
	}
	if sum := sha256.Sum256(content); hex.EncodeToString(sum[:]) != digest {
		return nil, fmt.Errorf("the content has the digest %x", sum)
	}
	return content, nil
}

// writeFile writes a file, and creates its directory if necessary.
func writeFile(path string, content []byte) error {
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return err
	}
	return os.WriteFile(path, content, 0o600)
}

func emptyDir(dir string) error {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return fmt.Errorf("clean up %s: %w", dir, err)
	}

	for _, entry := range entries {
		if err := removeAll(filepath.Join(dir, entry.Name())); err != nil {
			return err
		}
	}
	return nil
}

func removeAll(dir string) error {
	if err := os.RemoveAll(dir); err != nil {
		return fmt.Errorf("remove %s: %w", dir, err)
	}
	return nil
}
