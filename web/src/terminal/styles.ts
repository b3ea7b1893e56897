// xterm.js creates style elements and style attributes, and has no option for a nonce. These two adapters
// let it work without 'unsafe-inline' in the content security policy.

const nonce = document.querySelector<HTMLElement>("link[nonce]")?.nonce;

document.createElement = (name: string, options?: ElementCreationOptions) => {
  const element = Document.prototype.createElement.call(document, name, options);
  if (name === "style") element.nonce = nonce ?? "";
  return element;
};

HTMLSpanElement.prototype.setAttribute = function (name, value) {
  if (name === "style") this.style.cssText = value;
  else Element.prototype.setAttribute.call(this, name, value);
};

export {};
