complete -o default -C blixard blixard
