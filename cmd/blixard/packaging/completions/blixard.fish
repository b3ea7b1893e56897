complete --command blixard --no-files --arguments '(env COMP_LINE=(commandline --current-process --cut-at-cursor) blixard)'
