package backup

import (
	"fmt"
	"path"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

type filesCmd struct {
	Project  string `arg:"" help:"Name of the project, also of a deleted one."`
	File     string `arg:"" optional:"" help:"File to print, such as .env (default: the compose files)."`
	At       string `placeholder:"WHEN" xor:"source" help:"Use the last backup until yesterday, 3d or 2026-05-01, or that with an id (default: the newest)."`
	Deployed bool   `xor:"source" help:"Print the files of the last deploy, and read no backup."`
}

// Help returns the details for --help.
func (*filesCmd) Help() string {
	return `Each deploy stores its compose files or spec files as a secret, with .env and the files of env_file, include and extends. The backups of the project have that secret. Only admins can print it, and each use leaves an event.

Examples:
  blixard backup files shop >compose.yaml
  blixard backup files shop .env --at yesterday >.env`
}

func (c *filesCmd) Run(cli *cmdclient.Client) error {
	latest, id, err := ParseAt(c.At, time.Now())
	if err != nil {
		return err
	}
	req := &blixardv1.GetProjectFilesRequest{Project: c.Project, BackupId: id, Deployed: c.Deployed}
	if !latest.IsZero() {
		req.Time = timestamppb.New(latest)
	}

	cli.ExtendTimeout(repositoryTimeout)
	resp, err := cli.API.Restore.GetProjectFiles(cli.Context(), req)
	if err != nil {
		return err
	}

	var chosen []*blixardv1.ProjectFile
	var all, others []string
	for _, file := range resp.Files {
		all = append(all, output.OneLine(file.Path))
		if c.selects(file) {
			chosen = append(chosen, file)
		} else {
			others = append(others, output.OneLine(file.Path))
		}
	}
	if len(chosen) == 0 {
		return &failure.Failure{
			Code: failure.ExitNotFound,
			What: fmt.Sprintf("the project %s had no file %q", c.Project, c.File),
			Next: "name one of " + strings.Join(all, ", "),
		}
	}

	if !cli.Format.IsTable() {
		if c.File != "" {
			resp.Files = chosen
		}
		return cli.Print(resp, output.Table{Names: all})
	}
	if _, err := fmt.Fprint(cli.Out, joinDocuments(chosen)); err != nil {
		return err
	}

	if resp.BackupId != "" {
		fmt.Fprintf(cli.Err, "This is from the backup %.8s of %s.\n", resp.BackupId, output.Date(resp.Time))
	}
	if c.File == "" && len(others) > 0 {
		fmt.Fprintf(cli.Err, "The deploy has also read %s. Add such a name to print that file.\n", strings.Join(others, ", "))
	}
	return nil
}

func (c *filesCmd) selects(file *blixardv1.ProjectFile) bool {
	if c.File == "" {
		return file.Main
	}
	return file.Path == path.Clean(c.File)
}

// joinDocuments returns one file as it is, and several as the documents of one YAML file, which Compose merges in their order.
func joinDocuments(files []*blixardv1.ProjectFile) string {
	if len(files) == 1 {
		return string(files[0].Content)
	}

	var text strings.Builder
	for _, file := range files {
		content := string(file.Content)
		if !beginsDocument(content) {
			text.WriteString("---\n")
		}
		fmt.Fprintf(&text, "# %s\n%s\n", output.OneLine(file.Path), strings.TrimSuffix(content, "\n"))
	}
	return text.String()
}

// beginsDocument reports whether YAML has its own separator before its content. A second one would add an empty document.
func beginsDocument(content string) bool {
	for line := range strings.Lines(content) {
		if line := strings.TrimSpace(line); line != "" && !strings.HasPrefix(line, "#") {
			return strings.HasPrefix(line, "---")
		}
	}
	return false
}
