// Saving a CSV file for a spreadsheet.

/** Without this, Excel reads UTF-8 in the system's legacy encoding. */
const BYTE_ORDER_MARK = "\ufeff";

/** Save texts or blobs as one file in the browser's downloads. */
export function saveCsv(name, parts) {
  const href = URL.createObjectURL(new Blob([BYTE_ORDER_MARK, ...parts], { type: "text/csv" }));
  Object.assign(document.createElement("a"), { href, download: name }).click();
  setTimeout(() => URL.revokeObjectURL(href), 60_000); // browsers don't report the end of a download
}
