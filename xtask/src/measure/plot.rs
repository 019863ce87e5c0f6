//! Line chart, as SVG.

/// Okabe and Ito's colours, which readers with a colour deficiency can tell apart.
const COLOURS: [&str; 6] = ["#0072b2", "#d55e00", "#009e73", "#cc79a7", "#e69f00", "#56b4e9"];

/// Name and points of a curve.
pub(crate) type Curve = (String, Vec<(f64, f64)>);

/// Draws curves. `unit` follows the numbers of the horizontal axis.
pub(crate) fn svg(title: &str, unit: &str, curves: &[Curve]) -> String {
    stacked(unit, &[(title, curves.to_vec())])
}

/// Draws charts below each other, except for those without a point.
pub(crate) fn stacked(unit: &str, charts: &[(&str, Vec<Curve>)]) -> String {
    let mut body = String::new();
    let mut height = 0;
    for (title, curves) in charts.iter().filter(|it| it.1.iter().any(|curve| !curve.1.is_empty())) {
        body +=
            &format!("<g transform='translate(0 {height})'>\n{}</g>\n", chart(title, unit, curves));
        height += 360;
    }
    format!(
        "<svg xmlns='http://www.w3.org/2000/svg' viewBox='0 0 900 {height}' \
         font-family='sans-serif' font-size='13' stroke-width='1.5'>\n\
         <path d='M0 0h900v{height}H0' fill='#fff'/>\n{body}</svg>\n"
    )
}

fn chart(title: &str, unit: &str, curves: &[Curve]) -> String {
    let all = || curves.iter().flat_map(|(_, points)| points);
    let (x_step, x_max) = scale(all().map(|point| point.0));
    let (y_step, y_max) = scale(all().map(|point| point.1));
    let x = |at: f64| 70.0 + 600.0 * at / x_max;
    let y = |at: f64| 330.0 - 290.0 * at / y_max;
    let ticks = |step: f64, max: f64| (0..=(max / step) as u32).map(move |it| f64::from(it) * step);
    let mut body = text(70.0, 22.0, "font-weight='bold'", title);
    for tick in ticks(y_step, y_max) {
        body += &format!("<path d='M70 {:.0}h600' stroke='#ddd'/>\n", y(tick));
        body += &text(62.0, y(tick) + 4.0, "text-anchor='end'", &tick.to_string());
    }
    for tick in ticks(x_step, x_max) {
        body += &text(x(tick), 348.0, "text-anchor='middle'", &format!("{tick}{unit}"));
    }
    for (number, ((name, points), colour)) in curves.iter().zip(COLOURS.iter().cycle()).enumerate()
    {
        let points: String =
            points.iter().map(|it| format!("{:.0},{:.0} ", x(it.0), y(it.1))).collect();
        body += &format!("<polyline points='{points}' fill='none' stroke='{colour}'/>\n");
        body += &text(684.0, 44.0 + 20.0 * number as f64, &format!("fill='{colour}'"), name);
    }
    body
}

/// Returns a round step between ticks, and the end of an axis for these values.
fn scale(values: impl Iterator<Item = f64>) -> (f64, f64) {
    let max = values.fold(1.0, f64::max);
    let mut steps = (0..18).flat_map(|power| [1.0, 2.0, 5.0].map(|it| it * 10_f64.powi(power)));
    let step = steps.find(|step| 8.0 * step >= max).unwrap_or(max);
    (step, (max / step).ceil() * step)
}

fn text(x: f64, y: f64, attribute: &str, content: &str) -> String {
    let content = content.replace('&', "&amp;").replace('<', "&lt;");
    format!("<text x='{x:.0}' y='{y:.0}' {attribute}>{content}</text>\n")
}
