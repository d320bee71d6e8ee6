// Helpers for all changes to the document. They set text and attributes, never markup.

const SVG = "http://www.w3.org/2000/svg";
const shownMessages = new WeakMap();

export const byId = (id) => document.getElementById(id);

/** Create an element with attributes and children. Strings become text nodes. */
export function h(tag, attributes = {}, ...children) {
  return fill(document.createElement(tag), attributes, children);
}

export function s(tag, attributes = {}, ...children) {
  return fill(document.createElementNS(SVG, tag), attributes, children);
}

function fill(element, attributes, children) {
  set(element, attributes);
  element.append(...children);
  return element;
}

/** Set the attributes that have changed. A value of null or false removes the attribute. */
export function set(element, attributes) {
  for (const [name, value] of Object.entries(attributes)) {
    if (value === null || value === false) element.removeAttribute(name);
    else {
      const text = value === true ? "" : String(value);
      if (element.getAttribute(name) !== text) element.setAttribute(name, text);
    }
  }
}

/** Show a message of the product, in which backticks enclose code. Keys, values and names go through `plain` instead. */
export function message(element, words) {
  if (shownMessages.get(element) !== words) {
    element.replaceChildren(...words.split(/`([^`]+)`/).map((part, index) => (index % 2 ? h("code", {}, part) : part)));
  }
  shownMessages.set(element, words);
  return element;
}

export function text(element, value) {
  if (element.textContent !== value) element.textContent = value;
}
