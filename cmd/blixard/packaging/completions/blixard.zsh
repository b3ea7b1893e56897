#compdef blixard
compadd -- ${(f)"$(COMP_LINE="${words[1,CURRENT]}" blixard)"}
