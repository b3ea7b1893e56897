package vmspec

import (
	"strconv"
	"strings"
)

// FilesInfix is in the name of each secret whose value is a blixardv1.ProjectFiles, before the number of the deploy that
// has read those files. The secret with the highest number describes its project.
//
// The files have passwords, so no spec may mount such a secret. The name decides that, because it can't change, and
// applies before the first deploy too.
const FilesInfix = "_deployed-files."

// FilesNumber returns the number at the end of a secret's name, or 0 if that name is not for the files of a project.
func FilesNumber(secret string) uint32 {
	_, suffix, found := strings.CutLast(secret, FilesInfix)
	if !found {
		return 0
	}

	number, err := strconv.ParseUint(suffix, 10, 32)
	if err != nil {
		return 0
	}
	return uint32(number)
}
