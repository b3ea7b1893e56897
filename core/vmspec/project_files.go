package vmspec

import "strconv"

// FilesAnnotation marks a secret whose value is a blixardv1.ProjectFiles. The annotation has the number of the deploy
// that has read those files, and the secret with the highest number describes its project.
const FilesAnnotation = "blixard/files-of-deploy"

// FilesNumber returns the number in the annotations of a secret, or 0 if that secret does not have the files of a project.
func FilesNumber(annotations map[string]string) uint32 {
	number, err := strconv.ParseUint(annotations[FilesAnnotation], 10, 32)
	if err != nil {
		return 0
	}
	return uint32(number)
}
